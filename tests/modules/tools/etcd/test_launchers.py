"""Programs that start etcd start `raftkv-etcd` in the same way. All nodes are real processes."""

import json
import re
import shlex
import shutil
import socket
import sys
import urllib.request
from contextlib import suppress
from pathlib import Path

import grpc
import pytest
import yaml

from raftkv import Client, NotApplied
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.etcd_calls import Calls
from tests.support.etcd_program import READY, Machine
from tests.support.long_tests import long_test
from tests.support.platforms import needs_loopback_addresses
from tests.support.ports import free_ports_in_a_row
from tests.support.processes import ROOT, free_addresses, free_port, wait_until

KUBEADM = ROOT / ".venv-clients/kubeadm/bin/kubeadm"
DEBIAN = ROOT / ".venv-clients/etcd-service"

pytestmark = long_test
needs_etcdctl = pytest.mark.skipif(shutil.which("etcdctl") is None, reason="etcdctl is not installed")


@pytest.fixture
def machine(tmp_path):
    with Machine(tmp_path) as machine:
        yield machine


def page(url):
    """The page's text; empty unless it is served with success."""
    with suppress(OSError), urllib.request.urlopen(url, timeout=20) as response:
        return response.read().decode()
    return ""


@needs_etcdctl
@pytest.mark.parametrize(
    ("options", "names"), [([], ["default"]), (["--cluster"], ["pifpaf0", "pifpaf1", "pifpaf2"])], ids=["one", "three"]
)
def test_pifpaf(machine, options, names):
    port = free_ports_in_a_row(6)
    script = f"""
        etcdctl put key value && etcdctl get key > value
        until etcdctl member list > members && [ $(grep -c 'started, [dp]' members) = {len(names)} ]; do sleep 0.1; done
    """
    ports = ["--port", str(port), "--peer-port", str(port + 1)]
    machine.run("pifpaf", "run", "etcd", *ports, *options, "--", "sh", "-ec", script)
    assert (machine.directory / "value").read_text().split() == ["key", "value"]
    assert [line.split(", ")[2] for line in (machine.directory / "members").read_text().splitlines()] == names


@pytest.mark.skipif(not DEBIAN.exists(), reason="Debian's unit is not installed")
def test_debians_unit_with_its_environment_file(machine):
    """The test does what the unit asks of systemd, below its own directory."""
    [unit] = DEBIAN.rglob("etcd.service")
    text = unit.read_text().replace("%H", "host-1").replace("/var/lib", str(machine.directory))
    assert {"Type=notify", "EnvironmentFile=-/etc/default/%p"} <= set(text.splitlines())
    client, peer = free_addresses(2)
    file = "".join(path.read_text() for path in DEBIAN.glob("etc/default/etcd"))
    file += f'\nETCD_LISTEN_CLIENT_URLS="http://{client}"\nETCD_ADVERTISE_CLIENT_URLS="http://{client}"\n'
    file += f'ETCD_LISTEN_PEER_URLS="http://{peer}"\nDAEMON_ARGS="--snapshot-count 5000"\n'
    lines = [*re.findall("^Environment=(.*)", text, re.MULTILINE), *shlex.split(file, comments=True)]
    variables = dict(line.split("=", 1) for line in lines)
    [command] = re.findall("^ExecStart=/usr/bin/(.*)", text, re.MULTILINE)
    words = command.replace("$DAEMON_ARGS", variables["DAEMON_ARGS"]).split()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind("")
        systemd.settimeout(60)
        for start in 1, 2:
            node = machine.start(*words, **variables, NOTIFY_SOCKET="@" + systemd.getsockname()[1:].decode())
            assert systemd.recv(100) == b"READY=1"
            with Calls(client) as calls:
                assert calls.KV.Put(key=b"start").header.revision == 1 + start
                assert [member.name for member in calls.Cluster.MemberList().members] == ["host-1"]
            node.stop()
            assert systemd.recv(100) == b"STOPPING=1"
    assert "these flags of etcd have no effect here: --snapshot-count" in node.output
    assert (machine.directory / "etcd/default/member/raftkv/identity").exists()


def kubeadm_pod(machine, name, port):
    """Let kubeadm write certificates and the manifest. It refuses a loopback address, so that is put in afterwards."""
    directory, sans = machine.directory, ["127.0.0.2"]
    start = {
        "kind": "InitConfiguration",
        "localAPIEndpoint": {"advertiseAddress": "192.0.2.1"},
        "nodeRegistration": {"name": name, "criSocket": f"unix://{directory}/none"},
    }
    cluster = {
        "kind": "ClusterConfiguration",
        "kubernetesVersion": "v1.34.0",  # else kubeadm would look up the latest one
        "certificatesDir": f"{directory}/pki",
        "etcd": {"local": {"dataDir": f"{directory}/{name}", "serverCertSANs": sans, "peerCertSANs": sans}},
    }
    documents = [{"apiVersion": "kubeadm.k8s.io/v1beta4", **each} for each in (start, cluster)]
    (directory / "kubeadm.yaml").write_text(yaml.safe_dump_all(documents))
    phases = [f"certs {each}" for each in ("etcd-ca", "etcd-server", "etcd-peer", "apiserver-etcd-client")]
    for phase in [*phases, "etcd local --dry-run"]:
        words = ["init", "phase", *phase.split(), "--config", "kubeadm.yaml"]
        machine.run(KUBEADM, *words, HOME=str(directory), KUBEADM_INIT_DRYRUN_DIR=str(directory))
    text = (directory / "etcd.yaml").read_text().replace("192.0.2.1", "127.0.0.2")
    text = re.sub(r"(?<=[: ])(2379|2380|2381)\b", lambda found: str(port + int(found[1]) - 2379), text)
    return yaml.safe_load(text)["spec"]["containers"][0]


@needs_etcdctl
@pytest.mark.skipif(not KUBEADM.exists(), reason="kubeadm is not installed")
@needs_loopback_addresses
def test_kubeadms_command_probes_and_certificates(machine):
    port = free_ports_in_a_row(6)
    pod = kubeadm_pod(machine, "control-1", port)
    node = machine.start(*pod["command"])
    ports = {each["name"]: each["containerPort"] for each in pod["ports"]}
    for kind in "startupProbe", "livenessProbe", "readinessProbe":
        probe = pod[kind]["httpGet"]
        url = f"{probe['scheme'].lower()}://{probe['host']}:{ports[probe['port']]}{probe['path']}"
        assert wait_until(lambda url=url: page(url) or node.process.poll(), kind) == "ok", node.output
    trusting = ["etcdctl", "--cacert=pki/etcd/ca.crt", f"--endpoints=https://127.0.0.1:{port}"]
    apiserver = [*trusting, "--cert=pki/apiserver-etcd-client.crt", "--key=pki/apiserver-etcd-client.key"]
    machine.run(*apiserver, "put", "key", "value")
    refused = machine.start(*trusting, "get", "key", ETCDCTL_COMMAND_TIMEOUT="1s")
    assert refused.process.wait(90) == 1
    assert "context deadline exceeded" in refused.output  # etcdctl does not show the reason, but the library does
    with (
        Client(f"127.0.0.1:{port}", 60, ca=machine.directory / "pki/etcd/ca.crt") as client,
        pytest.raises(NotApplied, match="a client's certificate"),
    ):
        client.get("key")
    [member] = json.loads(machine.run(*apiserver, "member", "list", "-w", "json"))["members"]
    assert (member["name"], member["peerURLs"]) == ("control-1", [f"https://127.0.0.2:{port + 1}"])
    assert member["clientURLs"] == [f"https://127.0.0.2:{port}"]

    # What `kubeadm join` does for a further control plane: add a learner, start it, and promote it until that succeeds.
    peer = f"https://127.0.0.2:{port + 4}"
    added = machine.run(*apiserver, "member", "add", "control-2", "--learner", f"--peer-urls={peer}")
    second = kubeadm_pod(machine, "control-1", port + 3)["command"]
    second += ["--name=control-2", "--data-dir=control-2", "--initial-cluster-state=existing"]
    machine.start(*second, f"--initial-cluster=control-1={member['peerURLs'][0]},control-2={peer}").ready()
    promote = [*apiserver, "member", "promote", re.search(r"Member +(\w+) added", added)[1]]
    wait_until(lambda: machine.start(*promote).process.wait(90) == 0, "the learner is promoted")
    get = [*apiserver[:2], *apiserver[3:], f"--endpoints=127.0.0.2:{port + 3}", "get", "key"]
    wait_until(lambda: machine.run(*get) == "key\nvalue\n", "it knows of its vote, and etcdctl does not retry")


def test_envtest(machine):
    assert re.search(r"(?m)^\s*--unsafe-no-fsync\b", machine.run("etcd", "--help"))
    url = f"http://127.0.0.1:{free_port()}"
    node = machine.start(
        *("etcd", "--listen-peer-urls=http://localhost:0", f"--advertise-client-urls={url}"),
        *(f"--listen-client-urls={url}", "--data-dir=data", "--unsafe-no-fsync=true"),
    )
    assert '"true"' in str(wait_until(lambda: page(f"{url}/health") or node.process.poll(), "health")), node.output
    if sys.platform == "linux":  # scripts find the process by `pgrep -f ^etcd`
        title = Path(f"/proc/{node.process.pid}/cmdline").read_text()
        assert title.rstrip("\0").split("\0") == [*node.process.args]
    node.stop()


def test_integration_tests_of_kubernetes(machine, monkeypatch):
    node = machine.start(
        *("etcd", "--data-dir", "data", "--listen-client-urls", "unix://etcd.sock"),
        *("--advertise-client-urls", "unix://etcd.sock", "--listen-peer-urls", "http://127.0.0.1:0"),
        *("-log-level", "warn", "--quota-backend-bytes", str(8 << 30)),
    )
    path = machine.directory / "etcd.sock"
    wait_until(lambda: path.exists() or node.process.poll(), "the socket exists")
    monkeypatch.chdir(path.parent)  # the absolute path is too long for a socket on macOS
    with grpc.insecure_channel(f"unix:{path.name}") as channel:
        put = channel.unary_unary("/etcdserverpb.KV/Put", rpc.PutRequest.SerializeToString, rpc.PutResponse.FromString)
        assert put(rpc.PutRequest(key=b"key"), timeout=60, wait_for_ready=True).header.revision == 2
    node.stop()
    assert READY not in node.output


def test_configuration_file_and_a_log_file(machine):
    client, peer = (f"http://{address}" for address in free_addresses(2))
    settings = {"listen-client-urls": client, "listen-peer-urls": peer, "log-outputs": ["stderr", "etcd.log"]}
    (machine.directory / "etcd.yml").write_text(yaml.safe_dump({"name": "one", "log-format": "json", **settings}))
    machine.start("etcd", "--config-file", "etcd.yml").ready().stop()
    assert READY in [json.loads(line)["message"] for line in (machine.directory / "etcd.log").read_text().splitlines()]
    assert (machine.directory / "one.etcd/member/raftkv/identity").exists()


def test_member_that_has_lost_its_directory_starts_with_its_old_command_line(machine):
    """It was restored with another id than its name would give it."""
    clients, peers = free_addresses(3), free_addresses(3)
    listed = ",".join(f"{name}=http://{peer}" for name, peer in zip("cba", peers, strict=True))
    commands = [
        [
            *("etcd", f"--name={name}", f"--initial-cluster={listed}", f"--listen-peer-urls=http://{peer}"),
            *(f"--listen-client-urls=http://{client}", f"--advertise-client-urls=http://{client}"),
        ]
        for name, client, peer in zip("cba", clients, peers, strict=True)
    ]
    lone = machine.start("etcd", "--listen-peer-urls=http://127.0.0.1:0", f"--listen-client-urls=http://{clients[0]}")
    lone.ready()
    machine.run("raftkv", clients[0], "-c", "SET key value", "-c", "BACKUP backup")
    lone.stop()
    restores = [
        machine.start("raftkv", "restore", "backup", str(id), *peers, "--together", f"--data-dir={name}.etcd")
        for id, name in enumerate("cba", 1)
    ]
    assert [each.process.wait(120) for each in restores] == [0, 0, 0]
    nodes = [machine.start(*command) for command in commands]
    for node in nodes:
        node.ready()
    for _ in range(2):  # the second time, its directory is that of a member that has joined
        nodes[0].stop()
        if not (machine.directory / "lost").exists():
            (machine.directory / "c.etcd").rename(machine.directory / "lost")
        nodes[0] = machine.start(*commands[0]).ready()
        assert wait_until(lambda: page(f"http://{clients[0]}/readyz"), "it is repaired")
        with Calls(clients[0]) as calls:
            found = calls.KV.Range(key=b"key")
        assert (found.header.member_id, found.kvs[0].value) == (1, b"value")


def test_member_that_was_not_added_is_told_how_to_add_it(machine):
    client, first, second = free_addresses(3)
    urls = [f"--listen-peer-urls=http://{first}", f"--initial-advertise-peer-urls=http://{first}"]
    machine.start("etcd", *urls, f"--listen-client-urls=http://{client}").ready()
    listed = f"--initial-cluster=default=http://{first},new=http://{second}"
    urls = [f"--listen-peer-urls=http://{second}", f"--listen-client-urls=http://127.0.0.1:{free_port()}"]
    new = machine.start("etcd", "--name=new", listed, *urls, "--initial-cluster-state=existing")
    assert new.process.wait(60) == 1
    assert new.output.endswith(f"first run `etcdctl member add new --peer-urls=http://{second}`\n")
    assert not (machine.directory / "new.etcd").exists()


def test_removed_member_is_told_how_to_return(machine):
    client, first, second = free_addresses(3)
    urls = [f"--listen-peer-urls=http://{first}", f"--initial-advertise-peer-urls=http://{first}"]
    machine.start("etcd", *urls, f"--listen-client-urls=http://{client}").ready()
    flags = ["--name=new", f"--initial-cluster=default=http://{first},new=http://{second}"]
    flags += [f"--listen-peer-urls=http://{second}", f"--listen-client-urls=http://127.0.0.1:{free_port()}"]
    with Calls(client) as calls:
        added = calls.Cluster.MemberAdd(peerURLs=[f"http://{second}"]).member
        new = machine.start("etcd", *flags, "--initial-cluster-state=existing")
        new.ready()
        wait_until(lambda: not any(each.isLearner for each in calls.Cluster.MemberList().members), "it has a vote")
        calls.Cluster.MemberRemove(ID=added.ID)
    assert new.process.wait(60) == 0
    again = machine.start("etcd", *flags, "--initial-cluster-state=existing")
    assert again.process.wait(60) == 1
    assert json.loads(again.output)["msg"].endswith("run `etcdctl member add` and give it a new directory")


def test_raftkv_node_warns_of_etcds_variables(machine):
    node = machine.start("raftkv-node", "1", *free_addresses(1), ETCD_CERT_FILE="a.pem", ETCD_PORT="tcp://kv:2379")
    wait_until(lambda: "ready on" in node.output or node.process.poll(), "the node is ready")
    assert "WARNING ignores ETCD_CERT_FILE: only raftkv-etcd takes etcd's variables" in node.output
