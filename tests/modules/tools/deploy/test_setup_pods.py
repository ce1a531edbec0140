"""The manifests of `raftkv setup` work, with processes in place of the pods and proxies in place of kubectl."""

import os
import re
import shutil
import subprocess
from base64 import b64decode
from contextlib import ExitStack, closing
from http.client import HTTPConnection

import pytest
import yaml

from tests.support.long_tests import long_test, slow_test
from tests.support.platforms import needs_loopback_addresses
from tests.support.pods import Pods, pod_in
from tests.support.processes import unexpected_in, wait_until
from tests.support.setup_folders import HOSTS, set_up, write_script
from tests.support.stalling_proxy import stalling_proxy

pytestmark = [slow_test, needs_loopback_addresses]


class SecuredPods(Pods):
    def __init__(self, directory):
        super().__init__(directory)
        self.folder = directory / "cluster"
        set_up(self.folder, *HOSTS, "--for", "kubernetes", "--namespace", "staging")
        self.manifest = (self.folder / "kubernetes/nodes.yaml").read_text()
        self.job = (self.folder / "admin/recover.yaml").read_text()
        for secret in yaml.safe_load_all((self.folder / "kubernetes/secrets.yaml").read_text()):
            (mounted := directory / secret["metadata"]["name"]).mkdir()
            for name, content in secret["data"].items():
                (mounted / name).write_text(b64decode(content).decode().replace(":2379", f":{self._ports['2379']}"))

    def _environment_of(self, spec):
        [volume] = [each for each in spec["volumes"] if "secret" in each]
        [path] = [each["mountPath"] for each in spec["containers"][0]["volumeMounts"] if each["name"] == volume["name"]]
        variables = super()._environment_of(spec)
        return {name: value.replace(path, volume["secret"]["secretName"]) for name, value in variables.items()}

    def passes(self, pod, probe):
        [container] = pod_in(self.manifest)["containers"]
        request, ports = container[probe]["httpGet"], {p["name"]: p["containerPort"] for p in container["ports"]}
        with closing(HTTPConnection(self.address(pod, str(ports[request["port"]])), timeout=60)) as connection:
            try:
                connection.request("GET", request["path"])
                return connection.getresponse().status == 200
            except ConnectionError:
                return False

    def wait_for(self, probe, pods=HOSTS):
        wait_until(lambda: self.start(*pods) or all(self.passes(pod, probe) for pod in pods), probe, 120)

    def administer(self, *words):
        """From outside, where the pods have no names."""
        status, output = self.run_outside(*words, "--timeout=60", RAFTKV_PROFILE="cluster/admin")
        assert status == 0, output
        return output

    def back_up(self):
        schedule = [*yaml.safe_load_all((self.folder / "kubernetes/backup.yaml").read_text())][-1]
        job = schedule["spec"]["jobTemplate"]["spec"]["template"]["spec"]
        (self.directory / "backups").mkdir()
        status, output = self.run_job("kv-9", job, [word.lstrip("/") for word in job["containers"][0]["command"][1:]])
        assert status == 0, output
        [backup] = self.directory.glob("backups/*")
        return backup


@pytest.fixture
def pods(tmp_path):
    with closing(SecuredPods(tmp_path)) as pods, ExitStack() as proxies:
        pods.wait_for("livenessProbe")
        for number, pod in enumerate(HOSTS):
            proxy = proxies.enter_context(stalling_proxy(pods.address(pod)))
            for file in pods.folder / "admin/addresses", pods.folder / "admin/cluster.json":
                file.write_text(file.read_text().replace(f"127.0.0.1:2379{number}", proxy.address))
        yield pods
        assert not any(unexpected_in(pods.log(pod)) for pod in HOSTS)


def test_pods_are_alive_but_not_ready_until_the_administrator_founds_the_cluster(pods):
    assert not any(pods.passes(pod, "readinessProbe") for pod in HOSTS)
    pods.administer("init")
    pods.wait_for("readinessProbe")
    pods.administer("app", "add", "shop", "--quota", "1MiB")
    assert pods.back_up().stat().st_size


@long_test
def test_job_recovers_from_a_backup_and_a_fourth_pod_joins(pods):
    pods.administer("init")
    pods.administer("-c", "SET k saved")
    backup = pods.back_up()
    pods.close()
    for pod in "kv-0", "kv-1":
        shutil.rmtree(pods.volume(pod))
    for pod, option in ("kv-1", f"--backup=backups/{backup.name}"), ("kv-2", "--set-aside"):
        report = pods.recover(pod, option)[1]
        assert pods.recover(pod, option, f"--confirm={report.split()[-1]}")[0] == 0, report
    pods.wait_for("readinessProbe", ["kv-1"])
    for pod in "kv-0", "kv-2", "kv-3":
        add = wait_until(lambda pod=pod: pods.start(pod) or re.search(r"MEMBER ADD \d=\S+\d", pods.log(pod)), "ADD")
        pods.administer("-c", add[0])
        pods.wait_for("readinessProbe", [pod])
    assert "successor" in pods.administer("init")
    assert pods.administer("-c", "GET k") == "saved\n"


def test_script_forwards_the_ports_of_the_profile_until_it_is_stopped(tmp_path):
    set_up(tmp_path, *HOSTS, "--for", "kubernetes")
    pods = "printf 'kv-%s containerd://1\\n' 0 1 2"
    write_script(tmp_path / "bin/kubectl", f'[ "$3" != get ] || exec {pods}; echo "$@" >&2; exec sleep 600')
    environment = {"PATH": f"{tmp_path}/bin:{os.defpath}"}
    with subprocess.Popen(
        [tmp_path / "admin/forward.sh"], env=environment, stderr=subprocess.PIPE, text=True
    ) as script:
        calls = sorted(script.stderr.readline() for _ in HOSTS)
        script.terminate()
        script.communicate(timeout=60)  # each kubectl holds the pipe
    ports = re.findall(r"127\.0\.0\.1:(\d+)", (tmp_path / "admin/addresses").read_text())
    assert calls == [f"--namespace default port-forward pod/kv-{n} {port}:2379\n" for n, port in enumerate(ports)]
