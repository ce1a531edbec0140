"""nginx, HAProxy and Traefik on loopback, with the configurations of docs/operating/proxies.md."""

import os
import re
import shutil
import signal
import socket
import subprocess
from contextlib import contextmanager, suppress

import pytest
import yaml

from tests.support.certificates import LOCAL
from tests.support.hidden_cluster import hidden_cluster
from tests.support.processes import ROOT, free_addresses, run, wait_until

CLIENTS = ROOT / ".venv-clients"


class Proxy:
    """`prepare` writes the configuration and returns the program's arguments. After `reload`, responses have the
    header `x-reloaded`."""

    name = language = ""
    beginning = ""
    """How its configuration begins, if the manual has several in its language."""

    def __init__(self, directory, address):
        self.directory, self.address = directory, address
        self.file = directory / f"proxy.{self.language}"
        self.program = shutil.which(self.name, path=f"{CLIENTS}:{CLIENTS}/traefik/bin:{os.environ['PATH']}")
        if self.program is None:
            pytest.skip(f"{self.name} is not there: RAFTKV_LONG_TESTS=1 scripts/install_clients.sh")

    def from_manual(self, members):
        """The directory has to have ca.pem and proxy.pem."""
        page = (ROOT / "docs/operating/proxies.md").read_text()
        text = re.search(rf"```{self.language}\n({self.beginning}.*?)```", page, re.S)[1]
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
        general = "daemon off; pid nginx.pid; error_log stderr; worker_shutdown_timeout 1s;"
        general += "events { worker_connections 2048; }"
        self.file.write_text(f"{general} http {{ access_log off; {paths}\n{text} }}")
        return "-e", "stderr", "-p", self.directory, "-c", self.file

    def reload(self):
        self.prepare(f"add_header x-reloaded yes;\n{self.text}")
        self.process.send_signal(signal.SIGHUP)


class Haproxy(Proxy):
    name = language = "haproxy"

    def prepare(self, text):
        self.file.write_text(f"global\n    maxconn 1000\n    hard-stop-after 1s\n{text}")
        return "-W", "-db", "-f", self.file

    def reload(self):
        self.prepare(f"{self.text}    http-response set-header x-reloaded yes\n")
        self.process.send_signal(signal.SIGUSR2)


class Traefik(Proxy):
    name, language = "traefik", "yaml"
    beginning = "http:"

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


class TraefikTcp(Traefik):
    beginning = "tcp:"


def cluster_with_tls(directory, authority, has_own_sessions=False, programs=None, **settings):
    """Return a `hidden_cluster` with the certificates that the manual's configurations expect."""
    node = authority.issue("node", (*LOCAL, "member.raftkv", "kv.example.com"))
    tls = {"TLS_CERT": node.cert, "TLS_KEY": node.key, "TLS_CA": authority.ca, "PEER_TLS_NAME": "member.raftkv"}
    return hidden_cluster(directory, tls | settings, {"ca": authority.ca}, programs, has_own_sessions)


@contextmanager
def as_in_manual(kind, cluster, authority, directory):
    """Run a proxy of this class in front of a `cluster_with_tls`."""
    shutil.copy(authority.ca, directory / "ca.pem")
    (directory / "proxy.pem").write_text("".join(file.read_text() for file in authority.issue("proxy")))
    proxy = kind(directory, *free_addresses(1))
    with proxy.running(proxy.from_manual([*cluster.published.values()])):
        wait_until(lambda: curl(proxy, "/readyz") == "ok", "the proxy reaches the cluster", 60)
        yield proxy


def curl(proxy, path, *words):
    command = ["curl", "-sS", "--noproxy", "*", "--cacert", "ca.pem", *words, f"https://{proxy.address}{path}"]
    return run(command, proxy.directory).stdout


@contextmanager
def plain_nginx(directory, *servers, address=None):
    """Run nginx without TLS and with its default settings. It cannot tell that a member hangs."""
    nginx = Nginx(directory, address or free_addresses(1)[0])
    upstream = "".join(f"server {server};" for server in servers)
    text = f"upstream kv {{ {upstream} }} server {{ listen {nginx.address} http2; location / {{ grpc_pass kv; }} }}"
    with nginx.running(text):
        yield nginx.address


@contextmanager
def hung(node):
    node.pause()
    try:
        yield
    finally:
        node.resume()


def start_again(cluster, node):
    cluster.nodes.config = cluster.nodes.config.with_name(f"{node.id}.ini")
    node.start()
