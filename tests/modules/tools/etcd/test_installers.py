"""A member starts with the settings and the directory of each installer, and passes that installer's checks.

Each row runs with etcd 3.5 and with `raftkv-etcd`. The rows follow the installers' templates, with loopback addresses
and free ports; the installers themselves do not run.
"""

import json
import ssl
import urllib.request
from base64 import b64encode

import pytest
import yaml
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from tests.support.certificates import Authority
from tests.support.etcd_program import ETCD_35, READY, Machine, needs_etcd_35
from tests.support.long_tests import long_test
from tests.support.processes import free_addresses, unexpected_in, wait_until

pytestmark = [long_test, needs_etcd_35]


class Host:
    """A machine on which an installer works."""

    def __init__(self, machine, etcd):
        self.machine, self._etcd = machine, etcd
        self.data = machine.directory / "data"
        self.data.mkdir(0o700)
        self.client, self.local, self.peer, self.metrics = free_addresses(4)
        self.ca = Authority(machine.directory)
        self.files = self.ca.issue("node1")
        self.options, self._context, self.url = [], None, f"http://{self.client}"
        self.program = None

    def settings(self, scheme="http", **more):
        """What nearly all installers set. With https, the checks use TLS from now on."""
        client, peer = f"{scheme}://{self.client}", f"{scheme}://{self.peer}"
        if scheme == "https":
            cert, key = own = self.ca.issue("installer")
            self.options, self.url = [f"--cacert={self.ca.ca}", f"--cert={cert}", f"--key={key}"], client
            self._context = ssl.create_default_context(cafile=self.ca.ca)
            self._context.verify_flags &= ~ssl.VERIFY_X509_STRICT
            self._context.load_cert_chain(*own)
        urls = {"listen_client_urls": client, "advertise_client_urls": client}
        urls |= {"listen_peer_urls": peer, "initial_advertise_peer_urls": peer}
        return {"name": "node1", "data_dir": self.data, **urls, **more}

    def tls(self, prefix="", ca=None, **more):
        cert, key = ca.issue("peer") if ca else self.files
        files = {"cert_file": cert, "key_file": key, "trusted_ca_file": (ca or self.ca).ca}
        return {prefix + name: value for name, value in (files | more).items()}

    def mutual_tls(self):
        return self.tls(client_cert_auth="true") | self.tls("peer_", client_cert_auth="true")

    def token_keys(self):
        key, paths = rsa.generate_private_key(65537, 2048), [self.machine.directory / name for name in ("key", "pub")]
        pem, private = serialization.Encoding.PEM, serialization.PrivateFormat.TraditionalOpenSSL
        paths[0].write_bytes(key.private_bytes(pem, private, serialization.NoEncryption()))
        paths[1].write_bytes(key.public_key().public_bytes(pem, serialization.PublicFormat.SubjectPublicKeyInfo))
        return paths

    def start(self, flags=(), variables=(), file=None, log=None):
        """Start or restart the member. `file`: the path and the content of a configuration file."""
        self.stop()
        if log:
            log.unlink(missing_ok=True)
        words = [f"--{name.replace('_', '-')}={value}" for name, value in dict(flags).items()]
        if file:
            file[0].write_text(yaml.safe_dump(with_dashes(file[1])))
            words.append(f"--config-file={file[0]}")
        environment = {f"ETCD_{name.upper()}": str(value) for name, value in dict(variables).items()}
        self.program = program = self.machine.start(self._etcd, *words, **environment)
        if log:
            wait_until(lambda: program.process.poll() or (log.exists() and READY in log.read_text()), "it is ready")
        else:
            program.ready()
        assert program.process.poll() is None, program.output

    def stop(self):
        if self.program:
            self.program.process.terminate()
            self.program.process.wait(60)
            assert not unexpected_in(self.program.output)

    def ctl(self, *words):
        return self.machine.run(ETCD_35 / "etcdctl", f"--endpoints={self.url}", *self.options, *words)

    def ask(self, path, request=None, url=None):
        body = None if request is None else json.dumps(request).encode()
        with urllib.request.urlopen((url or self.url) + path, body, 60, context=self._context) as response:
            return response.read().decode()


def with_dashes(value):
    if isinstance(value, dict):
        return {name.replace("_", "-"): with_dashes(each) for name, each in value.items()}
    return value if isinstance(value, int | list) else str(value)


def kubespray(host):
    """Some versions enable the v2 API for flannel."""
    variables = host.settings("https", **host.mutual_tls(), proxy="off", enable_v2="true", metrics="basic")
    variables |= {"initial_cluster": f"node1=https://{host.peer}", "initial_cluster_token": "k8s_etcd"}
    variables |= {"election_timeout": 5000, "heartbeat_interval": 250, "snapshot_count": 10000}
    variables |= {"auto_compaction_retention": 8, "listen_client_urls": f"{host.url},https://{host.local}"}
    host.start(variables=variables | {"initial_cluster_state": "new"})
    assert host.url in host.ctl("endpoint", "--cluster", "status")
    assert "is healthy" in host.ctl("endpoint", "--cluster", "health")
    assert f"started, node1, https://{host.peer}" in host.ctl("member", "list")
    host.ctl("snapshot", "save", "snapshot.db")
    return {"variables": variables | {"initial_cluster_state": "existing"}}


def autobase(host):
    """The data directory is the home of etcd's account. Patroni uses the JSON gateway."""
    for name in ".bashrc", ".profile":
        (host.data / name).touch()
    variables = host.settings("https", **host.mutual_tls(), tls_min_version="TLS1.2", auto_compaction_retention=1)
    variables |= {"initial_cluster": f"node1=https://{host.peer}", "initial_cluster_token": "etcd-postgres-cluster"}
    variables |= {"election_timeout": 5000, "heartbeat_interval": 1000, "initial_election_tick_advance": "false"}
    host.start(variables=variables)
    assert "is healthy" in host.ctl("endpoint", "health")
    assert json.loads(host.ask("/version"))["etcdserver"].startswith("3.")
    assert json.loads(host.ask("/v3/cluster/member/list", {}))["members"][0]["clientURLs"] == [host.url]
    assert json.loads(host.ask("/v3/lease/grant", {"TTL": 30}))["TTL"] == "30"
    return {"variables": variables}


def bitnami_image(host):
    """Its script exports the variables that are not set as empty ones, and some of its own."""
    empty = "name initial_cluster initial_cluster_state initial_cluster_token cert_file key_file trusted_ca_file"
    variables = dict.fromkeys(empty.split(), "") | dict.fromkeys(("auto_tls", "peer_auto_tls"), "false")
    variables |= {"client_cert_auth": "false", "log_level": "info", "on_k8s": "no", "conf_file": "etcd.yaml"}
    return host.settings() | variables | {"initial_advertise_peer_urls": ""}


def bitnami(host):
    """The Helm chart, with TLS between members. The script keeps files in the data directory, and sets up users."""
    (host.data / "new_member_envs").touch()
    peer = f"https://{host.peer}"
    variables = bitnami_image(host) | {"name": "etcd-0", "initial_cluster": f"etcd-0={peer}", "peer_auto_tls": "true"}
    variables |= {"listen_peer_urls": peer, "initial_advertise_peer_urls": peer, "root_password": "secret"}
    variables["auth_token"] = f"jwt,priv-key={host.token_keys()[0]},sign-method=RS256,ttl=10m"
    host.start(variables=variables)
    for words in "user add root:secret", "user grant-role root root", "auth enable":
        host.ctl(*words.split())
    host.options = ["--user=root:secret"]
    [own] = [line for line in host.ctl("member", "list").splitlines() if host.url in line]
    (host.data / "member_id").write_text(own.partition(",")[0])
    assert "is healthy" in host.ctl("endpoint", "health")
    assert (host.data / "member/snap").is_dir()
    return {"variables": variables}


def rke2(host):
    """The configuration file is in the data directory, and members have a CA of their own."""
    (host.data / "name").write_text("node1")
    settings = host.settings("https", listen_client_http_urls=f"https://{host.local}", snapshot_count=10000)
    settings |= {"initial_cluster": f"node1=https://{host.peer}", "listen_metrics_urls": f"http://{host.metrics}"}
    settings |= {"election_timeout": 5000, "heartbeat_interval": 500, "logger": "zap", "log_outputs": ["stderr"]}
    settings |= {"experimental_initial_corrupt_check": True, "socket_options": {"reuse_address": True}}
    settings |= {"experimental_watch_progress_notify_interval": 5_000_000_000}
    settings["client_transport_security"] = host.tls(client_cert_auth=True)
    settings["peer_transport_security"] = host.tls(ca=Authority(host.machine.directory, "peer"), client_cert_auth=True)
    host.start(file=(host.data / "config", settings))
    [status] = json.loads(host.ctl("endpoint", "status", "-w", "json"))
    assert status["Status"]["leader"] == status["Status"]["header"]["member_id"]
    assert ("Finished defragmenting" in host.ctl("defrag"), host.ctl("alarm", "list")) == (True, "")
    assert json.loads(host.ask("/health?serializable=true", url=f"http://{host.metrics}"))["health"] == "true"
    assert (host.data / "member/wal").is_dir()
    return {"file": (host.data / "config", settings)}


def k0s(host):
    host.data = host.machine.directory / "k0s/etcd"
    host.data.mkdir(0o700, parents=True)
    key, public = host.token_keys()
    suites = [f"TLS_ECDHE_{kind}_WITH_AES_128_GCM_SHA256" for kind in ("ECDSA", "RSA")]
    flags = host.settings("https", **host.mutual_tls(), log_level="info", enable_pprof="false")
    flags |= {"tls_min_version": "TLS1.2", "cipher_suites": ",".join(suites)}
    flags["auth_token"] = f"jwt,pub-key={public},priv-key={key},sign-method=RS512,ttl=10m"
    host.start(flags=flags)
    assert host.ctl("get", "health") == ""
    assert (host.data / "member/snap/db").is_file()
    return {"flags": flags}


def talos(host):
    """Only a start with an empty directory has --initial-cluster."""
    flags = host.settings("https", **host.mutual_tls(), auto_tls="false", peer_auto_tls="false")
    flags |= {"experimental_initial_corrupt_check": "true", "experimental_compact_hash_check_enabled": "true"}
    flags["experimental_watch_progress_notify_interval"] = "5s"
    host.start(flags=flags | {"initial_cluster": f"node1=https://{host.peer}", "initial_cluster_state": "new"})
    assert host.ctl("get", "health") == ""
    [member] = json.loads(host.ctl("member", "list", "-w", "json"))["members"]
    assert (member["name"], member.get("isLearner")) == ("node1", None)
    return {"flags": flags | {"initial_cluster_state": "existing"}}


def pigsty(host):
    log = host.machine.directory / "etcd.log"
    settings = host.settings("https", client_transport_security=host.tls(), peer_transport_security=host.tls())
    settings |= {"initial_cluster": f"node1=https://{host.peer}", "initial_cluster_token": "etcd"}
    settings |= {"election_timeout": 1000, "heartbeat_interval": 100, "quota_backend_bytes": 16 << 30}
    settings |= {"auto_compaction_mode": "periodic", "auto_compaction_retention": "24h"}
    settings |= {"logger": "zap", "log_format": "json", "log_outputs": [str(log)], "enable_log_rotation": True}
    rotation = {"maxsize": 100, "maxage": 14, "maxbackups": 0, "localtime": True, "compress": True}
    settings["log_rotation_config_json"] = json.dumps(rotation)
    start = {"file": (host.machine.directory / "etcd.conf", settings), "log": log}
    host.start(**start)
    assert "is healthy" in host.ctl("endpoint", "health")
    assert {"etcd_server_has_leader 1", "etcd_mvcc_put_total 0"} <= set(host.ask("/metrics").splitlines())
    assert all({"level", "ts", "msg"} <= json.loads(line).keys() for line in log.read_text().splitlines())
    return start


def milvus(host):
    variables = {"auto_compaction_mode": "revision", "auto_compaction_retention": 1000}
    variables |= {"quota_backend_bytes": 4 << 30, "snapshot_count": 50000, "listen_peer_urls": f"http://{host.peer}"}
    flags = {"advertise_client_urls": host.url, "listen_client_urls": host.url, "data_dir": host.data}
    host.start(flags, variables)
    assert "is healthy" in host.ctl("endpoint", "health")
    for number in range(12):
        puts = [{"request_put": {"key": b64encode(b"%d" % key).decode()}} for key in range(100)]
        assert json.loads(host.ask("/v3/kv/txn", {"success": puts}))["header"]["revision"] == str(number + 2)
    assert json.loads(host.ask("/v3/kv/range", {"key": b64encode(b"0").decode(), "revision": 2}))["count"] == "1"
    return {"flags": flags, "variables": variables}


def apisix(host):
    """Its compose file runs Bitnami's image. APISIX checks the version, and then uses the JSON gateway."""
    variables = bitnami_image(host) | {"enable_v2": "true"}
    host.start(variables=variables)
    wait_until(lambda: json.loads(host.ask("/version"))["etcdcluster"] in ("3.5.0", "3.6.0"), "the version is decided")
    key = {"key": b64encode(b"/apisix/routes/").decode()}
    assert "header" in json.loads(host.ask("/v3/kv/put", key | {"value": b64encode(b"init_dir").decode()}))
    assert json.loads(host.ask("/v3/kv/range", key))["count"] == "1"
    return {"variables": variables}


@pytest.mark.parametrize("program", ["raftkv", "etcd"])
@pytest.mark.parametrize("install", [kubespray, autobase, bitnami, rke2, k0s, talos, pigsty, milvus, apisix])
def test_installation_works_and_survives_a_restart(tmp_path, install, program):
    with Machine(tmp_path) as machine:
        host = Host(machine, machine.etcd if program == "raftkv" else ETCD_35 / "etcd")
        next_start = install(host)
        own_files = {path for path in host.data.iterdir() if path.is_file()}
        host.ctl("put", "key", "value")
        host.start(**next_start)
        assert host.ctl("get", "key") == "key\nvalue\n"
        assert {path for path in host.data.iterdir() if path.is_file()} == own_files
