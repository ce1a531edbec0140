"""What `raftkv-etcd` makes of flags, variables and files, up to the start of the node."""

import os
import re
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest

from raftkv.__main__ import main as raftkv_main
from raftkv.core.storage import Storage
from raftkv.server.config import NodeConfig
from raftkv.server.node.tls import server_tls
from raftkv.tools.daemon.etcd_flags import REFUSED, ROWS, WITHOUT_EFFECT, plain_name
from raftkv.tools.etcd import main as program
from tests.harness.etcd.comparison import ETCD
from tests.harness.etcd.snapshots import SAMPLES, unpacked
from tests.support.addresses import IPV6_HOSTS
from tests.support.certificates import Authority
from tests.support.processes import ROOT, free_addresses
from tests.support.programs import run_main

HTTPS = "--listen-client-urls=https://localhost:2379"
PEER_HTTPS = "--listen-peer-urls=https://localhost:2380"


@pytest.fixture
def etcd(tmp_path, monkeypatch):
    """Runs the program, and returns what it would start the node with, or the line with which it ends."""
    monkeypatch.chdir(tmp_path)
    for variable in [name for name in os.environ if name.startswith("ETCD_")]:
        monkeypatch.delenv(variable)
    started = []
    monkeypatch.setattr(program.node_program, "run", lambda *arguments: started.append(arguments))

    def run(*words, status=2, **variables):
        with monkeypatch.context() as patch:
            for name, value in variables.items():
                patch.setenv(name, value)
            done = run_main(program.main, *words)
        if done.status is not None:
            assert (done.status, done.errors.count(b"\n")) == (status, int(bool(status))), done.errors
            return (done.out + done.errors).decode()
        launcher, arguments, config = started.pop()
        return SimpleNamespace(**vars(arguments), config=config, warnings=launcher.warnings)

    return run


@pytest.fixture
def files(tmp_path):
    authority = Authority(tmp_path)
    return SimpleNamespace(**authority.issue("node")._asdict(), ca=authority.ca)


def test_defaults_are_etcds(etcd):
    Path("config.ini").write_text("this is another program's file")
    node = etcd()
    assert (node.id, node.addresses, node.data_dir, node.warnings) == (1, ["localhost:2380"], Path("default.etcd"), [])
    expected = {"listen": "localhost:2380", "client_listen": "http://localhost:2379", "peer_tls": False}
    expected |= {"max_learners": 1, "strict_reconfig_check": True, "peer_scheme": "http"}
    expected |= {"log_format": "json", "db_size_with_history": True, "nospace_alarm": True}
    assert node.config == NodeConfig(name="default", **expected)


def test_flag_has_one_or_two_dashes_and_precedes_its_variable(etcd):
    node = etcd("-name", "a", "-log-level=warn", ETCD_NAME="b", ETCD_DATA_DIR="there", ETCD_CERT_FILE="")
    assert (node.config.name, node.log_level, node.data_dir) == ("a", "warning", Path("there"))


@pytest.mark.parametrize(
    ("flags", "settings"),
    [
        ("--warning-apply-duration=100ms --warning-unary-request-duration=2s", {"slow_request": 0.1}),
        ("--experimental-warning-unary-request-duration=2s", {"slow_request": 2}),
        ("--heartbeat-interval=250 --election-timeout=2500", {"heartbeat_interval": 0.25, "election_timeout": 2.5}),
        ("--quota-backend-bytes=8589934592", {"max_state_bytes": 8 << 30}),
        ("--quota-backend-bytes=0", {"max_state_bytes": 2 << 30}),
        ("--quota-backend-bytes -1", {"max_state_bytes": 0}),
        ("--max-request-bytes=104857600 --max-txn-ops=1024", {"max_request_bytes": 100 << 20, "max_txn_ops": 1024}),
        ("--auto-compaction-retention=2", {"history_retention": 7200}),
        ("--auto-compaction-retention=1h30m", {"history_retention": 5400}),
        ("--auto-compaction-retention=0", {"history_retention": 0}),
        (
            "--auto-compaction-mode=revision --auto-compaction-retention=1000",
            {"compaction_revisions": 1000, "history_retention": 0, "max_history_revisions": 1_000_000_000},
        ),
        ("--auth-token=simple --auth-token-ttl=20", {"token_ttl": 20}),
        ("--auth-token=jwt,priv-key=a.key,sign-method=RS256,ttl=10m --auth-token-ttl=20", {"token_ttl": 600}),
        ("--auth-token=jwt,priv-key=a.key,sign-method=RS256 --auth-token-ttl=20", {"token_ttl": 300}),
        ("--log-format=console --tls-max-version=TLS1.2", {"log_format": "text", "tls_max_version": "1.2"}),
        ("--enable-grpc-gateway=false --host-whitelist=a,b", {"json_gateway": False, "http_hosts": "a,b"}),
        ("--experimental-watch-progress-notify-interval=500ms", {"watch_progress_interval": 0.5}),
        ("--corrupt-check-time=0s", {"state_check_interval": 300}),
        ("--cors=* --bcrypt-cost=4 --log-format=json", {"cors": "*", "bcrypt_cost": 4, "log_format": "json"}),
        ("--listen-peer-urls=http://0.0.0.0:1/,http://[::1]:2", {"listen": ":1,[::1]:2"}),
        ("--listen-client-urls=http://0.0.0.0:1,unix://0:2", {"client_listen": "http://:1,unix://0:2"}),
        ("--listen-metrics-urls=http://[::]:1", {"monitoring_listen": "http://:1"}),
        ("--tls-min-version=TLS1.3 --cipher-suites=A,B", {"tls_min_version": "1.3", "tls_ciphers": "A,B"}),
        ("--listen-client-http-urls=http://h:1", {"client_listen": "http://localhost:2379,http://h:1"}),
    ],
)
def test_flags_become_settings(etcd, flags, settings):
    config = etcd(*flags.split()).config
    assert {name: getattr(config, name) for name in settings} == settings


def test_settings_without_a_flag_come_from_the_nodes_own_sources(etcd):
    Path("own.ini").write_text("MAX_SESSIONS = 7")
    config = etcd("--bcrypt-cost=5", RAFTKV_CONFIG="own.ini", RAFTKV_LEASES="off", RAFTKV_BCRYPT_COST="6").config
    assert (config.max_sessions, config.leases, config.bcrypt_cost) == (7, "off", 5)


def test_one_line_names_the_flags_without_effect(etcd):
    node = etcd("--unsafe-no-fsync", "--max-wals", "5", ETCD_PRE_VOTE="true", ETCD_NAEM="a", ETCD_SERVICE_HOST="h")
    assert node.warnings == [
        "ignores variables that are no flags of etcd: ETCD_NAEM",
        "these flags of etcd have no effect here: --max-wals, --pre-vote, --unsafe-no-fsync",
    ]


@pytest.mark.parametrize(
    ("flag", "setting", "largest"),
    [
        ("--max-txn-ops=102400", "max_txn_ops", 100_000),
        ("--max-request-bytes=2147483647", "max_request_bytes", 256 << 20),
        ("--quota-backend-bytes=9223372036854775807", "max_state_bytes", 1 << 40),
        ("--auto-compaction-retention=1000000h", "history_retention", 3660 * 86400),
        ("--watch-progress-notify-interval=100h", "watch_progress_interval", 86400),
    ],
)
def test_limit_above_the_largest_is_lowered_with_a_warning(etcd, flag, setting, largest):
    node = etcd(flag)
    assert getattr(node.config, setting) == largest
    [warning] = node.warnings
    assert warning.startswith(f"{flag.partition('=')[0]} is lowered to its largest value, {largest} ")


def test_jwt_gets_a_warning_about_tokens_of_other_issuers(etcd):
    assert etcd("--auth-token=simple").warnings == []
    [warning] = etcd(ETCD_AUTH_TOKEN="jwt,pub-key=issuer.pem,sign-method=RS256").warnings
    assert warning.startswith("ETCD_AUTH_TOKEN asks for JWTs, but externally signed JWTs are not supported")


def test_v2_api_and_wal_directory_get_a_warning_of_their_own(etcd):
    assert etcd("--enable-v2=false").warnings == []
    v2, wal = etcd("--wal-dir=wal", ETCD_ENABLE_V2="true").warnings
    assert v2.startswith("ignores ETCD_ENABLE_V2: the v2 API is not served")
    assert wal.startswith("ignores --wal-dir: the log is in the data directory")


def test_port_0_becomes_a_free_port_that_is_advertised_too(etcd):
    names = "listen-client", "advertise-client", "listen-metrics", "listen-peer", "initial-advertise-peer"
    node = etcd(
        *(f"--{name}-urls=http://127.0.0.1:0" for name in names), "--initial-cluster=default=http://127.0.0.1:0"
    )
    config = node.config
    assert (config.client_advertise, node.addresses) == (config.client_listen, [config.listen])
    ports = {each.rpartition(":")[2] for each in (config.client_listen, config.monitoring_listen, config.listen)}
    assert len(ports - {"0"}) == 3


def test_auto_tls_keeps_its_certificates_while_they_are_valid(etcd):
    words = [HTTPS, PEER_HTTPS, "--auto-tls", "--peer-auto-tls"]
    node = etcd(*words)
    cert, key = node.config.tls_cert, node.config.tls_key
    assert (cert, key.stat().st_mode & 0o777) == (Path("default.etcd/fixtures/client/cert.pem"), 0o600)
    assert ["authenticates nobody" in line for line in node.warnings] == [True, True]
    first = cert.read_bytes()
    assert etcd(*words).config.tls_cert.read_bytes() == first
    key.write_bytes(b"")  # as after a crash
    assert etcd(*words).config.tls_cert.read_bytes() != first


def test_named_certificate_precedes_auto_tls(etcd, files):
    node = etcd(HTTPS, "--auto-tls", f"--cert-file={files.cert}", f"--key-file={files.key}")
    assert (node.config.tls_cert, node.warnings, (node.data_dir / "fixtures").exists()) == (files.cert, [], False)


@pytest.mark.parametrize("flag", [flag for row in REFUSED for flag in row.flags.split()])
def test_refused_flag_passes_only_if_it_asks_for_nothing(etcd, flag):
    name = flag.partition("=")[0]
    value = "secret" if "=" in flag else "true" if ROWS[name].allowed == "false" else "false"
    line = etcd(f"--{name}={value}")
    assert line.startswith(f"raftkv-etcd: --{name} is refused")
    assert "secret" not in line
    assert etcd(f"--{name}={ROWS[name].allowed}").id == etcd(f"--{name}=").id == 1


def test_no_security_flag_is_ignored():
    names = [name for name, row in ROWS.items() if row in WITHOUT_EFFECT and not name.startswith("discovery-")]
    about = [name for name in names if re.search("cert|tls|auth|key|crl|cipher|sync|wal-", name)]
    assert about == ["unsafe-no-fsync", "wal-dir", "client-cert-file", "client-key-file"]


@pytest.mark.parametrize(
    ("flags", "line"),
    [
        ("--data-dri=x", "unknown flag --data-dri: do you mean --data-dir?"),
        ("--name", "--name needs a value"),
        ("--debug true", "'true' is no flag"),
        ("--debug=perhaps", "--debug must be true or false"),
        ("grpc-proxy start", "there is no command grpc-proxy"),
        ("--election-timeout=1s", "--election-timeout: '1s' is not a valid value"),
        ("--heartbeat-interval=400", "--heartbeat-interval 0.4 s is more than half of --election-timeout 0.5 s"),
        ("--bcrypt-cost=31", "--bcrypt-cost must be from 4 to 20"),
        ("--corrupt-check-time=soon", "--corrupt-check-time: 'soon' is not a valid value"),
        ("--auto-compaction-retention=x", "--auto-compaction-retention: 'x' is not a valid value"),
        ("--auto-compaction-mode=x", "--auto-compaction-mode: 'x' is not a valid value"),
        ("--tls-min-version=TLS1.1", "--tls-min-version must be 1.2 or 1.3"),
        ("--log-level=loud", "--log-level must be one of"),
        ("--log-outputs=no/such", "no/such cannot be written"),
        ("--listen-client-urls=localhost:2379", "must begin with http://"),
        ("--listen-peer-urls=unix://peer:1", "is not a URL such as"),
        ("--initial-cluster-state=old", "must be new or existing"),
        ("--initial-cluster-state=existing", "names no other member"),
        ("--initial-cluster=a=http://h:1", "has no member default: set --name to this member's name (a)"),
        ("--initial-cluster=http://h:1", "is not of the form name=URL"),
        ("--initial-cluster=a=http://h:1,a=http://h:2", "only one peer URL"),
        ("--initial-cluster=default=http://0.0.0.0:1,b=http://h:1", "others can't connect to http://0.0.0.0:1"),
        ("--initial-cluster=default=https://h:1", "both http and https"),
        ("--initial-advertise-peer-urls=https://h:1", "both http and https"),
        ("--initial-cluster=default=http://h:1 --initial-advertise-peer-urls=http://h:2", "give both the same URL"),
        ("--initial-advertise-peer-urls=http://h:1,http://h:2", "a member has only one"),
        ("--client-cert-auth", "--client-cert-auth would have no effect, since --listen-client-urls has no https"),
        ("--peer-cert-file=x", "--peer-cert-file would have no effect"),
        (HTTPS, "needs --cert-file"),
        (f"{HTTPS} --cert-file=none", "--cert-file: none cannot be read"),
        (f"{HTTPS} --client-cert-auth", "--client-cert-auth needs --trusted-ca-file"),
        (f"{HTTPS} --client-crl-file=x", "--client-crl-file needs --trusted-ca-file"),
        (f"{PEER_HTTPS} --peer-auto-tls --peer-client-cert-auth", "needs --peer-trusted-ca-file"),
        (f"{PEER_HTTPS} --peer-auto-tls --peer-trusted-ca-file=x", "needs --peer-cert-file"),
        (f"{HTTPS} --auto-tls --self-signed-cert-validity=0", "must be from 1 to 1000 years"),
        ("--auth-token=jwt,ttl", "--auth-token must be simple, or jwt"),
        ("--auth-token=paseto", "--auth-token must be simple, or jwt"),
        ("--tls-min-version=TLS1.3 --tls-max-version=TLS1.2", "--tls-min-version is above --tls-max-version"),
        ("--enable-log-rotation --log-rotation-config-json=[", "must be a JSON object"),
        ('--enable-log-rotation --log-rotation-config-json={"maxsize":"1"}', "must be a JSON object"),
        (PEER_HTTPS, "needs --peer-cert-file"),
        ("--config-file=none", "none: cannot be read"),
    ],
)
def test_wrong_flags_are_refused_in_one_line(etcd, flags, line):
    assert line in etcd(*flags.split())
    assert os.listdir() == []


def test_message_names_the_variable_that_the_user_has_set(etcd):
    assert etcd(ETCD_BCRYPT_COST="2").startswith("raftkv-etcd: ETCD_BCRYPT_COST must be from 4 to 20")


def test_ca_alone_makes_certificates_of_clients_necessary(etcd, files):
    words = [HTTPS, f"--cert-file={files.cert}", f"--key-file={files.key}"]
    assert etcd(*words).config.tls_ca is None
    config = etcd(*words, f"--trusted-ca-file={files.ca}", "--client-cert-auth=false").config
    assert (config.client_certs, config.peer_tls) == ("required", False)


@pytest.mark.parametrize("more", [[], ["--client-cert-auth=false"], ["--client-cert-auth"]])
def test_certificate_logs_in_only_with_client_cert_auth(etcd, files, more):
    words = [HTTPS, f"--cert-file={files.cert}", f"--key-file={files.key}", f"--trusted-ca-file={files.ca}"]
    assert etcd(*words, *more).config.cert_login == (more == ["--client-cert-auth"])


@pytest.mark.parametrize(
    ("listed", "is_needed"),
    [
        ("a=https://localhost:1,b=https://h:2", True),
        ("a=http://localhost:1,b=http://h:2", True),
        ("a=https://localhost:1,b=http://h:2", False),
    ],
    ids=["all have https", "the list is out of date", "another member has http"],
)
def test_member_with_https_needs_tls_unless_another_has_http(etcd, files, listed, is_needed):
    Storage(Path("a.etcd"), member_id=1, members={1: "localhost:1"}).close()
    words = ["--name=a", PEER_HTTPS, "--initial-advertise-peer-urls=https://localhost:1", f"--initial-cluster={listed}"]
    words += [f"--peer-cert-file={files.cert}", f"--peer-key-file={files.key}", f"--peer-trusted-ca-file={files.ca}"]
    assert server_tls(etcd(*words).config).needs_proof == is_needed


@pytest.mark.parametrize(("advertised", "is_needed"), [("https://localhost:1", True), ("http://127.0.0.1:2", False)])
def test_further_http_url_to_listen_at_does_not_end_tls(etcd, files, advertised, is_needed):
    words = ["--listen-peer-urls=https://localhost:1,http://127.0.0.1:2", f"--initial-advertise-peer-urls={advertised}"]
    words += [f"--peer-cert-file={files.cert}", f"--peer-key-file={files.key}", f"--peer-trusted-ca-file={files.ca}"]
    node = etcd(*words)
    assert server_tls(node.config).needs_proof == is_needed
    [warning] = node.warnings
    assert ("members need TLS" if is_needed else "can act as a member") in warning


def test_allowed_name_of_members_is_of_one_kind(etcd, files):
    words = [PEER_HTTPS, f"--peer-cert-file={files.cert}", f"--peer-key-file={files.key}"]
    words.append(f"--peer-trusted-ca-file={files.ca}")
    assert etcd(*words, "--peer-cert-allowed-cn=node").config.peer_tls_name == "CN:node"
    assert "does not have the name CN:localhost" in etcd(*words, "--peer-cert-allowed-cn=localhost")
    assert "does not have the name SAN:node" in etcd(*words, "--peer-cert-allowed-hostname=node")
    assert "exclude each other" in etcd(*words, "--peer-cert-allowed-cn=node", "--peer-cert-allowed-hostname=localhost")
    assert etcd(*words, "--peer-cert-allowed-cn=other, node").config.peer_tls_name == "CN:other,CN:node"
    assert etcd(*words, "--peer-cert-allowed-hostname=a,localhost").config.peer_tls_name == "SAN:a,SAN:localhost"
    assert "does not have the name CN:a,CN:b" in etcd(*words, "--peer-cert-allowed-cn=a,b")


def test_file_replaces_flags_and_variables(etcd, files):
    Path("etcd.yml").write_text(f"""
name: 010
data-dir:
proxy: off
future-flag: 1
log-outputs: [stderr]
experimental-corrupt-check-time: 60000000000
listen-client-urls: https://localhost:2379
listen-peer-urls: https://localhost:2380
initial-advertise-peer-urls: https://localhost:2380
client-transport-security: {{cert-file: {files.cert}, key-file: {files.key}, auto-tls: false}}
peer-transport-security:
  cert-file: {files.cert}
  key-file: {files.key}
  trusted-ca-file: {files.ca}
  client-cert-auth: true
  allowed-hostname: [localhost]
""")
    node = etcd("--config-file=etcd.yml", ETCD_DATA_DIR="elsewhere")
    config = node.config
    assert (node.data_dir, config.state_check_interval) == (Path("010.etcd"), 60)
    assert (config.tls_cert, config.peer_tls_ca, config.peer_tls_name) == (files.cert, files.ca, "SAN:localhost")
    assert node.warnings == [
        "ignores keys in etcd.yml that are no flags of etcd: future-flag",
        "only etcd.yml counts, as in etcd, and not: ETCD_DATA_DIR",
    ]
    assert "--client-cert-auth would be ignored" in etcd("--client-cert-auth", ETCD_CONFIG_FILE="etcd.yml")


@pytest.mark.parametrize(
    ("content", "line"),
    [
        (b"name: [", "is not valid YAML"),
        (b"name: \xff", "is not valid YAML"),
        (b"- name", "must have lines such as"),
        (b"name: {a: b}", "name must be a text"),
        (b"client-transport-security: {client-cert-atuh: true}", "unknown key client-transport-security.client-cert-a"),
        (b"peer-transport-security: {crl-file: x}", "peer-transport-security.crl-file in etcd.yml would have no"),
    ],
)
def test_wrong_file_is_refused_in_one_line(etcd, content, line):
    Path("etcd.yml").write_bytes(content)
    assert line in etcd("--config-file", "etcd.yml")


def test_founders_get_the_same_ids_in_any_order(etcd):
    a, b = free_addresses(2)
    for listed in f"a=http://{a},b=http://{b}", f"b=http://{b},a=http://{a}":
        node = etcd("--name=b", f"--initial-cluster={listed}")
        assert (node.id, node.addresses) == (2, [a, b])


def test_etcds_directory_is_untouched_and_the_error_says_how_to_import_it(etcd):
    Path("data/member/snap").mkdir(parents=True)
    Path("etcd.db").write_bytes(unpacked(SAMPLES[-1])["snapshot"])
    words = ["--name=kv", "--data-dir=data", "--initial-advertise-peer-urls=http://127.0.0.1:1"]
    line = etcd(*words, status=1)
    assert sorted(map(str, Path("data").rglob("*"))) == ["data/member", "data/member/snap"]
    Path("data/member").rename("old")
    Path("etcd.db").rename("data/etcd-member")  # a snapshot in the folder's place
    assert run_main(raftkv_main, *re.findall("`raftkv (.*?)`", line)[0].split()).status == 0
    node = etcd(*words, "--initial-cluster-state=existing")
    assert (node.id, node.addresses, node.warnings) == (1, ["1=127.0.0.1:1"], [])
    [warning] = etcd(*words, "--initial-advertise-peer-urls=http://127.0.0.1:2").warnings
    assert "has the peer address 127.0.0.1:1, not http://127.0.0.1:2" in warning


def test_founder_asks_the_members_that_were_added_since(etcd):
    Path("etcd.db").write_bytes(unpacked(SAMPLES[-1])["snapshot"])
    assert run_main(raftkv_main, "restore", "etcd.db", "--name=a", "--initial-cluster=a=http://a:1").status == 0
    node = etcd("--name=a", "--initial-cluster=b=http://b:1,a=http://a:1")
    assert (node.id, node.join) == (1, ["a:1", "b:1"])


def test_member_with_data_ignores_discovery(etcd):
    Path("etcd.db").write_bytes(unpacked(SAMPLES[-1])["snapshot"])
    assert run_main(raftkv_main, "restore", "etcd.db", "--name=a", "--initial-cluster=a=http://a:1").status == 0
    node = etcd("--name=a", "--discovery-srv=kv.example")
    assert node.addresses == ["1=a:1"]
    assert node.warnings == ["ignores --discovery-srv: the data directory knows the members"]


def test_directory_that_was_restored_with_addresses_for_clients_is_refused(etcd):
    Path("etcd.db").write_bytes(unpacked(SAMPLES[-1])["snapshot"])
    assert run_main(raftkv_main, "restore", "etcd.db", "--data-dir=data", "1", "a:2379", "b:2379").status == 0
    assert "a:2379, which is for clients" in etcd("--data-dir=data", "--advertise-client-urls=http://a:2379", status=1)


@pytest.mark.parametrize("words", ["1 h:1 --name a", "1 h:1 --initial-cluster a=http://h:1"])
def test_restore_takes_either_ids_or_names(words):
    done = run_main(raftkv_main, "restore", "file", *words.split())
    assert (done.status, b"give either an id" in done.errors) == (2, True)


def test_version_begins_as_etcds(etcd):
    assert re.match(r"etcd Version: 3\.6\.\d+\nraftkv Version: ", etcd("--version", status=0, ETCD_DEBUG="wrong"))


def test_help_lists_each_flag_once(etcd):
    listed = re.findall(r"^  --(\S+)", etcd("-h", status=0), re.MULTILINE)
    assert listed == [*ROWS]


@pytest.mark.skipif(ETCD is None, reason="etcd is not installed")
def test_all_flags_of_the_installed_etcd_are_known():
    done = subprocess.run([ETCD, "--help"], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    names = re.findall(r"^  --([\w-]+)", done.stdout, re.MULTILINE)
    assert len(names) > 60
    assert [name for name in names if plain_name(name) not in ROWS] == []


def test_flags_that_the_manual_describes_exist():
    section = (ROOT / "docs/operating/coming-from-etcd.md").read_text(encoding="utf-8").partition("## Flags\n")[2]
    names = re.findall(r"`--([\w-]+)", section)
    assert len(names) > 10
    assert [name for name in names if name not in ROWS] == []


@pytest.mark.parametrize(
    "text",
    [
        "name: a\nquota-backend-bytes: 8.589934592e+09\n",
        '{\n\t"name":\t"a",\n\t"quota-backend-bytes": 8589934592\n}\n',
        "name: a\t# the host\nquota-backend-bytes:\t8589934592\t\n",
        "---\nname: a\nquota-backend-bytes: 8589934592\n---\n",
        "\ufeffname: a\r\nquota-backend-bytes: 8_589_934_592\r\nwal-dir: Null\r\n...\r\n",
        "<<: {name: a, quota-backend-bytes: 1}\nquota-backend-bytes: 8589934592\n",
    ],
    ids=["Helm", "JSON with tabs", "tabs", "closing line", "Windows", "merge"],
)
def test_config_file_is_read_as_tools_write_it(etcd, text):
    Path("etcd.yml").write_bytes(text.encode())
    node = etcd("--config-file=etcd.yml")
    assert (node.config.name, node.config.max_state_bytes, node.warnings) == ("a", 8 << 30, [])


def test_second_document_in_the_file_is_ignored_with_a_warning(etcd):
    Path("etcd.yml").write_text("name: 1e3\n---\nname: b\n")
    node = etcd("--config-file=etcd.yml")
    assert (node.config.name, ["only the first document" in each for each in node.warnings]) == ("1e3", [True])


def test_variables_may_have_helms_numbers(etcd):
    config = etcd(ETCD_QUOTA_BACKEND_BYTES="8.589934592e+09", RAFTKV_MAX_SESSIONS="1e+06").config
    assert (config.max_state_bytes, config.max_sessions) == (8 << 30, 1_000_000)
    assert etcd(RAFTKV_MAX_STATE_BYTES="8.589934592e+09").config.max_state_bytes == 8 << 30
    assert "not a valid value" in etcd("--quota-backend-bytes=1.25e+01")


def test_reported_version_suits_kubeadm_and_patroni_and_can_be_set(etcd):
    version = etcd("--version", status=0).split()[2]
    assert (3, 6, 0) <= tuple(map(int, version.split("."))) < (3, 6, 9)
    assert etcd("--version", status=0, RAFTKV_ETCD_VERSION="3.6.6").startswith("etcd Version: 3.6.6\n")
    assert "must be a version such as" in etcd(RAFTKV_ETCD_VERSION="v3.6")


@pytest.mark.parametrize("host", IPV6_HOSTS)
def test_ipv6_address_passes_unchanged(etcd, host):
    peer, client = f"http://{host}:2380", f"http://{host}:2379"
    node = etcd(
        *(f"--{flag}-peer-urls={peer}" for flag in ("listen", "initial-advertise")),
        *(f"--{flag}-client-urls={client}" for flag in ("listen", "advertise")),
        f"--initial-cluster=default={peer}",
        f"--listen-metrics-urls=http://{host}:0",
    )
    assert node.addresses == [node.config.listen] == [f"{host}:2380"]
    assert node.config.client_listen == node.config.client_advertise == client
    assert re.fullmatch(rf"http://{re.escape(host)}:[1-9][0-9]+", node.config.monitoring_listen)


def test_auto_tls_keeps_its_certificate_while_the_clock_is_behind(etcd, tmp_path):
    config, early = etcd(HTTPS, "--auto-tls").config, Authority(tmp_path).issue_early("early")
    config.tls_cert.write_bytes(early.cert.read_bytes())
    config.tls_key.write_bytes(early.key.read_bytes())
    assert etcd(HTTPS, "--auto-tls").config.tls_cert.read_bytes() == early.cert.read_bytes()
