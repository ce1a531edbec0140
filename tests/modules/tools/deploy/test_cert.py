"""`raftkv cert`: a cluster works with its files, and it never damages one."""

from datetime import UTC, datetime
from pathlib import Path

import pytest
from cryptography import x509

from raftkv import Client
from raftkv.__main__ import main
from tests.support.processes import Cluster
from tests.support.programs import run_main
from tests.support.settings import STEADY


@pytest.fixture(autouse=True)
def authority(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert cert("authority --days 30").status == 0


def cert(words):
    return run_main(main, "cert", *words.split())


def files():
    return {path.name: path.read_bytes() for path in Path().iterdir()}


def test_members_and_a_user_connect_with_the_certificates(tmp_path):
    assert (cert("member node 127.0.0.1 bücher.example *.kv.example [::1]").status, cert("user zoë").status) == (0, 0)
    names = {"TLS_CERT": "node.pem", "TLS_KEY": "node.key", "TLS_CA": "ca.pem"}
    settings = {**STEADY, **{key: tmp_path / name for key, name in names.items()}, "CLIENT_CERTS": "required"}
    with Cluster(tmp_path / "cluster", 2, settings, is_forked=True) as cluster:
        for node in cluster.nodes:
            node.start()
        with Client(cluster.addresses, timeout=60, ca="ca.pem", cert="zoë.pem", key="zoë.key") as client:
            client.set("key", "value")
            assert client.get("key") == b"value"


def test_users_certificate_is_for_no_server_and_ends_with_its_ca():
    said = cert("user ann").out.decode()
    made = x509.load_pem_x509_certificate(Path("ann.pem").read_bytes())
    assert made.subject.rfc4514_string() == "CN=ann"
    assert [*made.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value] == [x509.OID_CLIENT_AUTH]
    assert (made.not_valid_after_utc - datetime.now(UTC)).days == 29
    assert f"valid until {made.not_valid_after_utc:%Y-%m-%d}" in said
    assert {Path(name).stat().st_mode & 0o777 for name in ("ann.key", "ca.key")} == {0o600}


@pytest.mark.parametrize(
    ("words", "status", "says"),
    [
        ("authority", 1, "ca.key: File exists; move it away first"),
        ("user ca", 2, "the name of the CA's files"),
        ("member one 10.0.0.300", 2, "not a host name"),
        ("user half", 1, "half.pem: File exists"),
        ("user ann --dir elsewhere", 1, "run `raftkv cert authority`"),
        ("user ../ann", 2, "without a slash"),
        ("user ann --days 0", 2, "from 1 to 36500"),
        ("member one", 2, "HOST"),
        ("member one host:50051", 2, "without a port"),
    ],
)
def test_mistake_is_refused_in_one_line_and_changes_no_file(words, status, says):
    Path("half.pem").write_text("mine")
    before, done = files(), cert(words)
    assert (done.status, done.out, done.errors.count(b"\n"), files()) == (status, b"", 1, before)
    assert says in done.errors.decode()


def test_unusable_ca_is_refused():
    cert("user ann")
    for source, target, says in (("ann.key", "ca.key", b"another cert"), ("ann.pem", "ca.pem", b"not a CA's")):
        Path(source).replace(target)
        assert says in cert("user ben").errors
    Path("ca.key").write_text("text")
    assert b"in PEM" in cert("user ben").errors
