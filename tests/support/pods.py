"""Processes with the environment of the containers in deploy/. Each has a host name and a loopback address."""

import os
import re
import subprocess
import sys

import yaml

from tests.support.processes import ROOT, free_port
from tests.support.settings import FAIRLY_STEADY
from tests.support.standalone import tied_to_this_process

DEPLOY = ROOT / "deploy"
IMAGE = dict(re.findall(r"^(?:ENV| )\s+(RAFTKV_\w+)=(\S+)", (DEPLOY / "Dockerfile").read_text(), re.MULTILINE))
"""The environment that the image sets."""
_PROGRAM = r"""
import importlib, os, re, socket, sys

def resolve(host, *more, original=socket.getaddrinfo, **options):
    name = os.fsdecode(host or "")
    if pod := os.environ["HOSTNAME"] and re.fullmatch(r"kv-(\d)\.kv\.staging\.svc\.cluster\.local", name):
        host = f"127.0.0.2{pod[1]}"
    elif name.endswith(".local"):
        raise socket.gaierror(socket.EAI_NONAME, "not in this namespace")
    return original(host, *more, **options)

socket.getaddrinfo, socket.gethostname = resolve, lambda: os.environ["HOSTNAME"]
sys.exit(importlib.import_module(os.environ["ENTRY_POINT"]).main())
"""


def environment_of(container, namespace="staging"):
    """As the kubelet makes it: `$(NAME)` stands for an earlier variable."""
    found = {}
    for variable in container["env"]:
        if "valueFrom" in variable:
            assert variable["valueFrom"] == {"fieldRef": {"fieldPath": "metadata.namespace"}}
        found[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda name: found[name[1]], variable.get("value", namespace))
    return IMAGE | found


def pod_in(manifest):
    return [*yaml.safe_load_all(manifest)][-1]["spec"]["template"]["spec"]


def _result_of(process):
    with process:
        log = process.communicate(timeout=120)[0].decode()
    return process.returncode, log


class Pods:
    """The StatefulSet in the namespace `staging`. Only its ports, its volumes' path and its election timeout differ."""

    def __init__(self, directory):
        self.directory = directory
        self.manifest = (DEPLOY / "kubernetes.yaml").read_text()
        self.job = (DEPLOY / "kubernetes-recover.yaml").read_text()
        self._ports = {port: free_port() for port in ("50051", "2379", "2380", "2381")}
        self._processes = {}

    def address(self, pod, port="2379"):
        return f"127.0.0.2{pod[-1]}:{self._ports[port]}"

    def volume(self, pod):
        (path := self.directory / f"data-{pod}").mkdir(exist_ok=True)
        return path

    def log(self, pod):
        return (self.directory / f"{pod}.log").read_text()

    def start(self, *pods):
        """Start those that do not run, as the kubelet does again and again."""
        for pod in pods:
            if pod not in self._processes or self._processes[pod].poll() is not None:
                with open(self.directory / f"{pod}.log", "a") as log:
                    self._processes[pod] = self._run(pod, pod_in(self.manifest), "raftkv.tools.daemon.main", [], log)

    def close(self):
        for process in self._processes.values():
            process.kill()
            process.wait()

    def recover(self, pod, *options):
        """Run the Job. Returns its exit status and its log."""
        job = pod_in(self.job.replace("THE_POD", pod).replace("THE_OPTIONS", ",".join(options)))
        assert job["volumes"][0]["persistentVolumeClaim"]["claimName"] == self.volume(pod).name
        words = [*job["containers"][0]["command"][1:], *job["containers"][0]["args"]]
        return self.run_job(job["hostname"], job, words)

    def run_job(self, pod, spec, words):
        return _result_of(self._run(pod, spec, "raftkv.__main__", words, subprocess.PIPE))

    def run_outside(self, *words, **environment):
        """Run `raftkv` on a machine that can't resolve the pods' names."""
        return _result_of(self._spawn("", environment, "raftkv.__main__", words, subprocess.PIPE))

    def _environment_of(self, spec):
        return environment_of(spec["containers"][0])

    def _run(self, pod, spec, module, words, output):
        environment = self._environment_of(spec) | {f"RAFTKV_{key}": str(value) for key, value in FAIRLY_STEADY.items()}
        for name, value in environment.items():
            host, _, port = value.rpartition(":")
            if port in self._ports:
                environment[name] = f"{host}:{self._ports[port]}" if host else self.address(pod, port)
        return self._spawn(pod, environment | {"RAFTKV_DATA_DIR": str(self.volume(pod))}, module, words, output)

    def _spawn(self, host_name, environment, module, words, output):
        environment |= {"HOSTNAME": host_name, "ENTRY_POINT": module}
        command = tied_to_this_process([sys.executable, "-c", _PROGRAM, *words])
        environment |= {"PYTHONPATH": str(ROOT), "PATH": os.environ["PATH"]}
        return subprocess.Popen(command, env=environment, cwd=self.directory, stdout=output, stderr=subprocess.STDOUT)
