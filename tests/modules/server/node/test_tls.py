"""Invalid TLS files and settings are refused by name, and changed files are used without a restart."""

import itertools
import logging
import re
import shlex
import shutil
import ssl
import subprocess
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from raftkv.__main__ import main as raftkv
from raftkv.common.rpc.tls.contexts import certificates_of
from raftkv.common.rpc.tls.files import PemFile, Reloading, TlsError
from raftkv.common.rpc.tls.server import ServerTls
from raftkv.server.config import ConfigError, load_config
from raftkv.server.node.tls import check_members_can_connect, check_own_certificate, missing_tls, server_tls
from raftkv.tools.certificates import new_ca, new_certificate
from tests.support.certificates import Authority, Files
from tests.support.processes import ROOT, wait_until
from tests.support.settings import SECURED_GRPCIO


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("certificates"))


@pytest.fixture(scope="module")
def own(authority: Authority) -> Files:
    return authority.issue("server", names=("localhost", "member.raftkv"))


def tls_of(path: Path, **settings: object) -> ServerTls | None:
    file = path / "config.ini"
    file.write_text("[DEFAULT]\n" + "".join(f"{key} = {value}\n" for key, value in settings.items()))
    return server_tls(load_config(file))


def refusal(path: Path, **settings: object) -> str:
    with pytest.raises(ConfigError) as caught:
        tls_of(path, **settings)
    (line,) = str(caught.value).splitlines()
    return line


def der(path: Path) -> Path:
    out = path.with_suffix(".der")
    subprocess.run(["openssl", "x509", "-in", path, "-outform", "DER", "-out", out], check=True)
    return out


_numbers = itertools.count()


def rewritten(path: Path, change: Callable[[bytes], bytes]) -> Path:
    out = path.with_name(f"{next(_numbers)}-{path.name}")
    out.write_bytes(change(path.read_bytes()))
    return out


def test_files_that_cannot_work_are_refused_with_what_to_do(tmp_path: Path, authority: Authority, own: Files) -> None:
    other, late = authority.issue("other"), authority.issue("late", valid_days=-1)
    secret = authority.issue("secret", password=b"x")
    empty = tmp_path / "empty"
    empty.touch()
    for cert, key, setting, expected in [
        (tmp_path / "none", own.key, "TLS_CERT", "No such file"),
        (tmp_path, own.key, "TLS_CERT", "Is a directory"),
        (empty, own.key, "TLS_CERT", "no certificate in PEM format"),
        (own.cert, other.key, "TLS_KEY", "name the key made for it"),
        (own.key, own.cert, "TLS_CERT", "has a private key, but no certificate; name a file with a certificate"),
        (own.cert, own.cert, "TLS_KEY", "has a certificate, but no private key"),
        (late.cert, late.key, "TLS_CERT", "certificate has expired; name a valid certificate, or set the clock"),
        (secret.cert, secret.key, "TLS_KEY", "openssl pkey -in"),
        (der(own.cert), own.key, "TLS_CERT", "openssl x509 -inform DER -in"),
        (rewritten(own.cert, lambda text: text.decode().encode("utf-16")), own.key, "TLS_CERT", "plain ASCII"),
        (rewritten(own.cert, lambda text: b"\xef\xbb\xbf" + text), own.key, "TLS_CERT", "plain ASCII"),
        (rewritten(own.cert, lambda text: text.replace(b"\n", b"\r")), own.key, "TLS_CERT", "other line ends"),
        (rewritten(own.cert, lambda text: text[:200]), own.key, "TLS_CERT", "copy both files again"),
    ]:
        line = refusal(tmp_path, TLS_CERT=cert, TLS_KEY=key)
        assert setting in line, expected
        assert expected in line


def test_line_ends_of_windows_are_accepted(tmp_path: Path, own: Files) -> None:
    cert, key = (rewritten(file, lambda text: text.replace(b"\n", b"\r\n")) for file in own)
    assert tls_of(tmp_path, TLS_CERT=cert, TLS_KEY=key) is not None


def test_certificate_and_key_may_be_in_one_file(tmp_path: Path, own: Files) -> None:
    both = tmp_path / "both.pem"
    both.write_bytes(own.key.read_bytes() + own.cert.read_bytes())
    assert tls_of(tmp_path, TLS_CERT=both) is not None


def test_commands_of_the_manual_make_files_for_its_settings(tmp_path: Path) -> None:
    manual = (ROOT / "docs/operating/tls.md").read_text(encoding="utf-8").partition("\n## Use your own CA\n")[0]
    [commands] = [
        block for block in re.findall(r"```sh\n(.*?)```", manual, re.DOTALL) if "raftkv cert authority" in block
    ]
    [settings] = re.findall(r"```ini\n(.*?)```", manual, re.DOTALL)
    for command in commands.splitlines():
        assert raftkv([*shlex.split(command, comments=True)[1:], "--dir", str(tmp_path)]) == 0
    file = tmp_path / "config.ini"
    file.write_text(settings.replace("/etc/raftkv", str(tmp_path)))
    tls = server_tls(load_config(file))
    assert tls is not None
    assert tls.clients is not None
    assert tls.needs_clients
    assert tls.needs_members
    strict = ssl.create_default_context(cafile=tmp_path / "ca.pem")
    strict.verify_flags |= ssl.VERIFY_X509_STRICT  # Python's default
    certificates_of(tls.clients.reloading.current, strict, "localhost")


def test_settings_that_contradict_each_other_are_refused(tmp_path: Path, authority: Authority, own: Files) -> None:
    pair = {"TLS_CERT": own.cert, "TLS_KEY": own.key}
    members = {"PEER_TLS_CERT": own.cert, "PEER_TLS_KEY": own.key}
    foreign = Authority(tmp_path, "foreign")
    assert "TLS_CERT is not" in refusal(tmp_path, TLS_KEY=own.key)
    assert "needs TLS_CA" in refusal(tmp_path, **pair, CLIENT_CERTS="required")
    assert "needs TLS_CERT" in refusal(tmp_path, CLIENT_CERTS="required")
    assert "needs TLS_CERT" in refusal(tmp_path, **members, PEER_TLS_CA=authority.ca, CLIENT_CERTS="required")
    assert "PEER_TLS_CERT is missing" in refusal(tmp_path, PEER_TLS_CA=authority.ca)
    assert "PEER_TLS_CA is missing" in refusal(tmp_path, **members)
    wrong_name = refusal(tmp_path, **members, PEER_TLS_CA=authority.ca, PEER_TLS_NAME="x.raftkv")
    assert "other members would refuse the certificate" in wrong_name
    assert "other members would refuse" in refusal(tmp_path, **members, PEER_TLS_CA=foreign.ca)


def test_members_use_the_files_for_clients_if_there_are_no_others(
    tmp_path: Path, authority: Authority, own: Files
) -> None:
    settings = {"TLS_CERT": own.cert, "TLS_KEY": own.key, "TLS_CA": authority.ca, "PEER_TLS_NAME": "member.raftkv"}
    tls = tls_of(tmp_path, **settings)
    assert tls is not None
    assert tls.needs_members


def test_several_members_need_tls_among_themselves(tmp_path: Path, own: Files) -> None:
    for plain in ("off", "on"):
        tls = tls_of(tmp_path, TLS_CERT=own.cert, TLS_KEY=own.key, PLAIN=plain)
        config = load_config(tmp_path / "config.ini")
        if plain == "off":
            with pytest.raises(ConfigError, match="PLAIN = on"):
                check_members_can_connect(config, tls)
        else:
            check_members_can_connect(config, tls)


@pytest.mark.parametrize(
    ("clients_trust", "members_trust", "must_fit"),
    [
        ("team", None, True),
        ("team", "team", True),
        ("root", "team", True),
        ("team", "root", True),
        ("other", "root", False),
        (None, "root", False),
    ],
)
def test_certificate_must_fit_the_address_unless_the_ca_is_for_members_alone(
    tmp_path: Path, clients_trust: str | None, members_trust: str | None, must_fit: bool
) -> None:
    root = Authority(tmp_path, "root")
    ca_certs = {"root": root, "team": Authority(tmp_path, "team", root), "other": Authority(tmp_path, "other")}
    own = ca_certs[members_trust or "team"].issue("node", ("kv1.example.com",))
    trusted = {"TLS_CA": clients_trust, "PEER_TLS_CA": members_trust}
    settings = {key: ca_certs[name].ca for key, name in trusted.items() if name}
    tls = tls_of(tmp_path, TLS_CERT=own.cert, TLS_KEY=own.key, **settings)
    assert missing_tls(tls) == ""
    check_own_certificate(tls, "KV1.example.com.:50051")
    with pytest.raises(ConfigError, match="not for this member's host kv2") if must_fit else nullcontext():
        check_own_certificate(tls, "kv2.example.com:50051")


def test_new_certificate_that_does_not_fit_the_address_is_not_used(tmp_path: Path, authority: Authority) -> None:
    own = authority.issue("node", ("kv1",))
    tls = tls_of(tmp_path, TLS_CERT=own.cert, TLS_KEY=own.key, TLS_CA=authority.ca)
    check_own_certificate(tls, "kv1:50051")
    for host, is_used in (("kv2", False), ("kv1", True)):
        before = tls.members.reloading.current
        for new, old in zip(authority.issue("node", (host,)), own, strict=True):
            shutil.copy(new, old)
        tls.refresh()
        assert (tls.members.reloading.current is not before) == is_used


def test_renewed_ca_is_not_taken_for_one_of_the_members_alone(tmp_path, authority):
    first = x509.load_pem_x509_certificate(authority.ca.read_bytes())
    renewed = x509.CertificateBuilder(
        first.issuer, first.subject, first.public_key(), 1, first.not_valid_before_utc, first.not_valid_after_utc
    ).add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
    path = tmp_path / "renewed.pem"
    path.write_bytes(renewed.sign(authority.own.key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM))
    files = authority.issue("node", names=("localhost",))
    tls = tls_of(tmp_path, TLS_CERT=files.cert, TLS_KEY=files.key, TLS_CA=authority.ca, PEER_TLS_CA=path)
    assert not tls.clients.is_apart_from(tls.members)


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"CLIENT_CERTS": "off"}, "set TLS_CA and CLIENT_CERTS = required"),
        ({"PEER_SCHEME": "http"}, "all members use TLS or none does"),
    ],
)
def test_members_on_grpcio_are_refused_unless_all_show_certificates(tmp_path, authority, own, settings, message):
    tls = tls_of(tmp_path, TLS_CERT=own.cert, TLS_KEY=own.key, TLS_CA=authority.ca, **SECURED_GRPCIO | settings)
    with pytest.raises(ConfigError, match=message):
        check_members_can_connect(load_config(tmp_path / "config.ini"), tls)


def assert_refused_on_grpcio(tmp_path, files, ca, replacements, message):
    """A node that runs keeps its old files, and one that starts is refused."""
    settings = {"TLS_CERT": files.cert, "TLS_KEY": files.key, "TLS_CA": ca, **SECURED_GRPCIO}
    running = tls_of(tmp_path, **settings)
    for path, contents in replacements.items():
        path.write_bytes(contents)
    refusal = wait_until(lambda: running.refresh() or running.members.reloading.refusal, "it keeps the old files")
    assert message in refusal
    tls = tls_of(tmp_path, **settings)
    with pytest.raises(ConfigError, match=message):
        check_members_can_connect(load_config(tmp_path / "config.ini"), tls)


@pytest.mark.parametrize("curve", [ec.SECP521R1(), None], ids=["P-521", "Ed25519"])
def test_key_that_grpcio_cannot_use_is_refused_at_a_renewal_and_at_the_start(tmp_path, authority, curve):
    files = authority.issue("node")
    key = ec.generate_private_key(curve) if curve else ed25519.Ed25519PrivateKey.generate()
    new = new_certificate("node", ["localhost"], 1, authority.own, key)
    replacements = {files.cert: new.certificate_pem(), files.key: new.key_pem()}
    assert_refused_on_grpcio(tmp_path, files, authority.ca, replacements, "the certificate needs a key of one of")


@pytest.mark.parametrize("is_intermediate", [False, True])
def test_ca_that_grpcio_cannot_use_is_refused_at_a_renewal_and_at_the_start(tmp_path, is_intermediate):
    authority = Authority(tmp_path)
    files = authority.issue("node")
    ca = new_ca("new CA", 5, authority.own if is_intermediate else None, ec.generate_private_key(ec.BrainpoolP256R1()))
    new = new_certificate("node", ["localhost"], 1, ca)
    replacements = {
        authority.ca: authority.ca.read_bytes(),
        files.cert: new.certificate_pem(),
        files.key: new.key_pem(),
    }
    replacements[files.cert if is_intermediate else authority.ca] += ca.certificate_pem()
    assert_refused_on_grpcio(tmp_path, files, authority.ca, replacements, "each CA needs a key of one of")


@pytest.mark.parametrize("curve", [ec.SECP384R1(), None], ids=["P-384", "RSA"])
def test_members_on_grpcio_may_have_other_keys_than_the_default(tmp_path, curve):
    def make_key():
        return ec.generate_private_key(curve) if curve else rsa.generate_private_key(65537, 2048)

    ca = new_ca("CA", 5, key=make_key())
    own = new_certificate("node", ["localhost"], 1, ca, make_key())
    (tmp_path / "ca.pem").write_bytes(ca.certificate_pem())
    (tmp_path / "node.pem").write_bytes(own.certificate_pem() + own.key_pem())
    tls = tls_of(tmp_path, TLS_CERT=tmp_path / "node.pem", TLS_CA=tmp_path / "ca.pem", **SECURED_GRPCIO)
    assert tls.needs_proof


def test_files_that_are_good_only_for_clients_suffice_for_a_single_member(tmp_path: Path, own: Files) -> None:
    tls = tls_of(tmp_path, TLS_CERT=own.cert, TLS_KEY=own.key, TLS_CA=Authority(tmp_path, "clients").ca)
    assert tls.needs_clients
    with pytest.raises(ConfigError, match="other members would refuse the certificate"):
        check_members_can_connect(load_config(tmp_path / "config.ini"), tls)


def test_warning_names_who_connects_without_tls(tmp_path: Path, authority: Authority, own: Files) -> None:
    clients = {"TLS_CERT": own.cert, "TLS_KEY": own.key}
    members = {"PEER_TLS_NAME": "member.raftkv", "PEER_TLS_CA": authority.ca}
    assert missing_tls(None).endswith("clients (TLS_CERT) and members (PEER_TLS_CERT)")
    assert missing_tls(tls_of(tmp_path, **clients)).endswith(": members (PEER_TLS_CERT)")
    assert missing_tls(tls_of(tmp_path, **clients, **members)) == ""
    assert missing_tls(tls_of(tmp_path, **clients, **members, PLAIN="on")).endswith(
        "clients (PLAIN) and members (PLAIN)"
    )
    assert missing_tls(tls_of(tmp_path, **clients, PLAIN="on")).endswith("clients (PLAIN) and members (PEER_TLS_CERT)")


def test_changed_files_are_used_and_broken_ones_are_not(
    tmp_path: Path, authority: Authority, own: Files, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "raftkv")
    cert, key = tmp_path / "cert.pem", tmp_path / "key.pem"
    shutil.copy(own.cert, cert)
    shutil.copy(own.key, key)
    tls = tls_of(tmp_path, TLS_CERT=cert, TLS_KEY=key)
    assert tls is not None
    assert tls.clients is not None
    reloading = tls.clients.reloading
    first, new = reloading.current, authority.issue("new")
    tls.refresh()
    assert reloading.current is first
    shutil.copy(new.cert, cert)
    for _ in range(5):
        tls.refresh()
    assert reloading.current is first
    shutil.copy(new.key, key)
    tls.refresh()
    assert reloading.current is not first
    lines = [record.getMessage() for record in caplog.records]
    assert lines == [
        f"keeps the old TLS files: TLS_KEY: {key}: the key does not belong to the certificate in {cert}; "
        "name the key made for it",
        "uses the new TLS files (TLS_CERT, TLS_KEY)",
    ]


def test_new_files_are_tried_until_they_can_be_used(tmp_path: Path, own: Files) -> None:
    """A certificate may be valid only from a later time on."""
    cert = tmp_path / "cert.pem"
    shutil.copy(own.cert, cert)
    results = ["old", *(TlsError("certificate is not yet valid") for _ in range(5)), "new"]

    def create() -> str:
        result = results.pop(0)
        if isinstance(result, TlsError):
            raise result
        return result

    lines: list[str] = []
    reloading = Reloading(create, [PemFile("TLS_CERT", cert)], lambda level, line: lines.append(line))
    cert.write_bytes(cert.read_bytes() + b"\n")
    for _ in range(5):
        reloading.refresh()
        assert reloading.current == "old"
    for _ in range(2):
        reloading.refresh()
        assert reloading.current == "new"
    assert lines == ["keeps the old TLS files: certificate is not yet valid", "uses the new TLS files (TLS_CERT)"]


def test_changed_files_do_not_let_clients_pass_for_members(tmp_path: Path, authority: Authority, own: Files) -> None:
    of_clients = Authority(tmp_path, "clients")
    for changed, other in (("PEER_TLS_CA", "TLS_CA"), ("TLS_CA", "PEER_TLS_CA")):
        files = {"TLS_CA": tmp_path / "clients.ca", "PEER_TLS_CA": tmp_path / "members.ca"}
        shutil.copy(of_clients.ca, files["TLS_CA"])
        shutil.copy(authority.ca, files["PEER_TLS_CA"])
        tls = tls_of(
            tmp_path, TLS_CERT=own.cert, TLS_KEY=own.key, PEER_TLS_CERT=own.cert, PEER_TLS_KEY=own.key, **files
        )
        assert tls is not None
        assert tls.clients is not None
        assert tls.members is not None
        before = tls.clients.reloading.current, tls.members.reloading.current
        files[changed].write_bytes(files[changed].read_bytes() + files[other].read_bytes())
        tls.refresh()
        assert (tls.clients.reloading.current, tls.members.reloading.current) == before
