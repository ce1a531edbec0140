"""Runs the servers of Kubernetes' control plane. They listen on 127.0.0.1 only, and call nothing else."""

import json
import secrets
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, Self

from benchmarks.clusters import end, spawn
from benchmarks.kubernetes.api import TIMEOUT_S, Api, Fault
from raftkv.tools.local.certificates import make_certificate
from raftkv.tools.local.ports import HOST, ReservedPort
from raftkv.tools.local.process import text_from

APISERVER: Final = "kube-apiserver"
CONTROLLER_MANAGER: Final = "kube-controller-manager"
SCHEDULER: Final = "kube-scheduler"


class ControlPlane:
    """A context manager that kills all servers at its end."""

    def __init__(self, programs: Path, directory: Path, members: Sequence[str]) -> None:
        self._programs, self._directory = programs, directory
        self._processes: dict[str, subprocess.Popen[str]] = {}
        self._may_end = ""
        self._port = ReservedPort()
        cert, token = make_certificate(directory), secrets.token_hex()
        key, tokens, kubeconfig = cert.with_suffix(".key"), directory / "tokens.csv", directory / "kubeconfig"
        self.api = Api(self._port.address, cert, token)
        tokens.write_text(f"{token},admin,admin,system:masters\n")
        kubeconfig.write_text(json.dumps(_kubeconfig(self._port.address, cert, token)))
        self._options: dict[str, dict[str, object]] = {
            APISERVER: {
                "etcd-servers": ",".join(f"http://{address}" for address in members),
                "bind-address": HOST,
                "secure-port": self._port.number,
                "advertise-address": HOST,
                "endpoint-reconciler-type": "none",  # the others refuse a loopback address
                "service-cluster-ip-range": "10.96.0.0/16",
                "tls-cert-file": cert,
                "tls-private-key-file": key,
                "token-auth-file": tokens,
                "authorization-mode": "RBAC",
                "service-account-issuer": f"https://{self._port.address}",
                "service-account-key-file": cert,
                "service-account-signing-key-file": key,
                # Otherwise its cache serves most pages of a list, and the store none.
                "feature-gates": "ListFromCacheSnapshot=false",
            },
            CONTROLLER_MANAGER: {
                "kubeconfig": kubeconfig,
                "secure-port": 0,
                "service-account-private-key-file": key,
                "root-ca-file": cert,
                "flex-volume-plugin-dir": directory / "plugins",  # it creates this directory, by default below /usr
            },
            SCHEDULER: {"kubeconfig": kubeconfig, "secure-port": 0, "leader-elect": "false"},
        }

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        self.api.close()
        self._port.close()

    def start(self) -> None:
        self.start_apiserver()
        self._start(CONTROLLER_MANAGER)

    def start_apiserver(self) -> None:
        self._start(APISERVER)
        self.wait_for(lambda: self.api.is_ok("/readyz"), "kube-apiserver is ready")

    def start_scheduler(self) -> None:
        self._start(SCHEDULER)

    def restart_apiserver(self) -> None:
        """kill -9, start again, and wait until it has read all objects into its cache."""
        end(self._processes.pop(APISERVER))
        self.api.close()
        self._may_end = CONTROLLER_MANAGER
        self._start(APISERVER)
        self.wait_for(lambda: self.api.is_ok("/readyz"), "kube-apiserver is ready again")
        from_cache = "/api/v1/configmaps?resourceVersion=0&fieldSelector=metadata.name=none"
        self.wait_for(lambda: self.api.is_ok(from_cache), "kube-apiserver has read all objects")

    def resume_controller_manager(self) -> None:
        """It ends if kube-apiserver was away for 10 s. Then start it again, as a kubelet would."""

        def renewed_at() -> str:
            if self._processes[CONTROLLER_MANAGER].poll() is not None:
                self._start(CONTROLLER_MANAGER)
            lease = self.api.get(f"/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/{CONTROLLER_MANAGER}")
            return lease["spec"]["renewTime"]

        before = renewed_at()
        self.wait_for(lambda: renewed_at() != before, "kube-controller-manager renews its lease")
        self._may_end = ""

    def _start(self, name: str) -> None:
        command = [self._programs / name, *(f"--{option}={text}" for option, text in self._options[name].items())]
        self._processes[name] = spawn(command, self._directory / f"{name}.log")

    def kill(self) -> None:
        while self._processes:
            end(self._processes.popitem()[1])

    def wait_for(self, condition: Callable[[], object], what: str) -> None:
        """Raises Fault if it takes too long, or if a server ends."""
        deadline = time.monotonic() + TIMEOUT_S
        while not condition():
            self.check_running()
            if time.monotonic() > deadline:
                raise Fault(f"{what}: not within {TIMEOUT_S:g} s")
            time.sleep(0.2)

    def check_running(self) -> None:
        for name, process in self._processes.items():
            if name != self._may_end and process.poll() is not None:
                last_line = text_from(self._directory / f"{name}.log").strip().rpartition("\n")[2]
                raise Fault(f"{name} has ended: {last_line}")


def _kubeconfig(address: str, cert: Path, token: str) -> dict[str, object]:
    return {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [
            {"name": "local", "cluster": {"server": f"https://{address}", "certificate-authority": str(cert)}}
        ],
        "users": [{"name": "admin", "user": {"token": token}}],
        "contexts": [{"name": "local", "context": {"cluster": "local", "user": "admin"}}],
        "current-context": "local",
    }
