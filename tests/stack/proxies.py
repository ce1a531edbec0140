"""nginx, HAProxy and Traefik on loopback, with the configurations of docs/operating/tls.md."""

import os
import re
import shutil
import signal
import socket
import subprocess
from contextlib import contextmanager, suppress

import pytest
import yaml

from tests.support.processes import ROOT, wait_until

CLIENTS = ROOT / ".venv-clients"


class Proxy:
    """`prepare` writes the configuration and returns the program's arguments. After `reload`, responses have the
    header `x-reloaded`."""

    name = language = ""

    def __init__(self, directory, address):
        self.directory, self.address = directory, address
        self.file = directory / f"proxy.{self.language}"
        self.program = shutil.which(self.name, path=f"{CLIENTS}:{CLIENTS}/traefik/bin:{os.environ['PATH']}")
        if self.program is None:
            pytest.skip(f"{self.name} is not there: RAFTKV_LONG_TESTS=1 scripts/install_clients.sh")

    def from_manual(self, members):
        """The directory has to have ca.pem and proxy.pem."""
        page = (ROOT / "docs/operating/tls.md").read_text()
        text = re.search(rf"```{self.language}\n(.*?)```", page, re.S)[1]
        text = re.sub(r"10\.0\.0\.(\d):2379", lambda found: members[int(found[1]) - 1], text)
        return text.replace("*:443", self.address).replace("/etc/raftkv", str(self.directory))

    @contextmanager
    def running(self, text):
        self.text = text
        command = [self.program, *self.prepare(text)]
        with subprocess.Popen(command, cwd=self.directory, start_new_session=True) as self.process:
            try:
                wait_until(self._listens, "the proxy listens", 60)
                yield self
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(self.process.pid, signal.SIGKILL)

    def workers(self):
        command = ["ps", "-o", "pid=", "--ppid", str(self.process.pid)]
        return set(subprocess.run(command, capture_output=True, check=False).stdout.split())

    def _listens(self):
        assert self.process.poll() is None, "the proxy has ended"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", int(self.address.rpartition(":")[2]))) == 0


class Nginx(Proxy):
    name = language = "nginx"

    def prepare(self, text):
        paths = "".join(f"{kind}_temp_path temporary;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
        general = "daemon off; pid nginx.pid; error_log stderr; worker_shutdown_timeout 1s; events {}"
        self.file.write_text(f"{general} http {{ access_log off; {paths}\n{text} }}")
        return "-e", "stderr", "-p", self.directory, "-c", self.file

    def reload(self):
        self.prepare(f"add_header x-reloaded yes;\n{self.text}")
        self.process.send_signal(signal.SIGHUP)


class Haproxy(Proxy):
    name = language = "haproxy"

    def prepare(self, text):
        self.file.write_text(f"global\n    maxconn 200\n    hard-stop-after 1s\n{text}")
        return "-W", "-db", "-f", self.file

    def reload(self):
        self.prepare(f"{self.text}    http-response set-header x-reloaded yes\n")
        self.process.send_signal(signal.SIGUSR2)


class Traefik(Proxy):
    name, language = "traefik", "yaml"

    def prepare(self, text):
        certificate = {"certFile": "proxy.pem", "keyFile": "proxy.pem"}
        self.file.write_text(
            text + yaml.safe_dump({"tls": {"stores": {"default": {"defaultCertificate": certificate}}}})
        )
        quiet = "--global.checkNewVersion=false", "--global.sendAnonymousUsage=false"
        return *quiet, f"--entryPoints.kv.address={self.address}", f"--providers.file.filename={self.file}"

    def reload(self):
        routes = yaml.safe_load(self.text)
        routes["http"]["middlewares"] = {"mark": {"headers": {"customResponseHeaders": {"x-reloaded": "yes"}}}}
        routes["http"]["routers"]["kv"]["middlewares"] = ["mark"]
        self.prepare(yaml.safe_dump(routes))
