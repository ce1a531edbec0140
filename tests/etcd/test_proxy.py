"""etcd's clients behind Traefik, with TLS on both of its sides and the configuration of docs/operating/tls.md."""

import json
import os
import re
import shutil
import subprocess

import pytest
import yaml

from tests.etcd.test_clients import CLIENTS
from tests.support.certificates import LOCAL, Authority
from tests.support.long_tests import long_test
from tests.support.processes import ROOT, Cluster, free_port, run, wait_until

TRAEFIK = CLIENTS / "traefik" / "bin" / "traefik"


@pytest.fixture
def proxy(tmp_path):
    """The proxy's URL, and the CA of its certificate."""
    if not (TRAEFIK.exists() and shutil.which("etcdctl")):
        pytest.skip("traefik or etcdctl is not there: RAFTKV_LONG_TESTS=1 scripts/install_clients.sh")
    inner, outer = Authority(tmp_path, "inner"), Authority(tmp_path, "outer")
    node, own = inner.issue("node", (*LOCAL, "member.raftkv")), outer.issue("proxy")
    settings = {"TLS_CERT": node.cert, "TLS_KEY": node.key, "TLS_CA": inner.ca, "PEER_TLS_NAME": "member.raftkv"}
    with Cluster(tmp_path / "cluster", settings=settings, is_forked=True) as cluster:
        cluster.ca = inner.ca
        cluster.start()
        cluster.leader()
        routes = yaml.safe_load(
            re.search(r"```yaml\n(.*?)```", (ROOT / "docs/operating/tls.md").read_text(), re.DOTALL)[1]
        )
        routes["http"]["services"]["kv"]["loadBalancer"]["servers"] = [
            {"url": f"https://{a}"} for a in cluster.addresses
        ]
        routes["http"]["serversTransports"]["kv"]["rootCAs"] = [str(inner.ca)]
        certificate = {"certFile": str(own.cert), "keyFile": str(own.key)}
        routes["tls"] = {"stores": {"default": {"defaultCertificate": certificate}}}
        (tmp_path / "routes.yaml").write_text(yaml.safe_dump(routes))
        address = f"127.0.0.1:{free_port()}"
        options = [
            "--global.checkNewVersion=false",
            "--global.sendAnonymousUsage=false",
            f"--entryPoints.kv.address={address}",
            "--entryPoints.kv.transport.respondingTimeouts.readTimeout=0",
            "--providers.file.filename=routes.yaml",
        ]
        with subprocess.Popen([TRAEFIK, *options], cwd=tmp_path) as traefik:
            try:
                yield f"https://{address}", outer.ca
            finally:
                traefik.kill()


@long_test
def test_etcdctl_and_curl_work_through_traefik(proxy, tmp_path):
    url, ca = proxy
    etcdctl = ["etcdctl", f"--endpoints={url}", f"--cacert={ca}"]
    environment = {**os.environ, "ETCDCTL_API": "3"}

    def ctl(*words):
        finished = run([*etcdctl, *words], tmp_path, 60, env=environment)
        assert finished.status == 0, finished.stderr
        return finished.stdout

    def curl(path, *words):
        return run(["curl", "-sS", "--cacert", str(ca), *words, url + path], tmp_path, 60).stdout

    wait_until(lambda: curl("/readyz") == "ok", "the proxy reaches the cluster", 60)
    assert ctl("put", "greeting", "hello") == "OK\n"
    assert ctl("get", "greeting") == "greeting\nhello\n"
    assert ctl("lock", "a-lock", "echo", "locked") == "locked\n"
    assert ctl("member", "list").count("started") == 3
    with subprocess.Popen([*etcdctl, "watch", "greeting", "--rev=1"], env=environment, stdout=subprocess.PIPE) as watch:
        try:
            assert [watch.stdout.readline() for _ in range(3)] == [b"PUT\n", b"greeting\n", b"hello\n"]
            ctl("put", "greeting", "again")
            assert [watch.stdout.readline() for _ in range(3)] == [b"PUT\n", b"greeting\n", b"again\n"]
        finally:
            watch.kill()
    assert json.loads(curl("/v3/kv/range", "-d", '{"key": "Z3JlZXRpbmc="}'))["kvs"][0]["value"] == "YWdhaW4="
    assert "etcd_server_has_leader 1" in curl("/metrics")
