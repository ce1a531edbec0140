"""TLS between members: which certificates prove a member, and the change from connections without TLS."""

import logging
from pathlib import Path
from queue import SimpleQueue
from types import SimpleNamespace

import pytest

from raftkv.common.rpc.call import DISCARD
from raftkv.common.rpc.stream import Stream
from raftkv.common.rpc.tls.client import ClientTls, Connector
from raftkv.common.rpc.tls.files import Pair, PemFile, TlsError
from raftkv.common.rpc.tls.members import MemberTls
from raftkv.common.rpc.tls.server import ClientAccess, ServerTls
from tests.support.bare_rpc import Serving, serving
from tests.support.certificates import Authority, Files, server_tls

NAME = "member.raftkv"


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("certificates"))


@pytest.fixture(scope="module")
def files(authority: Authority) -> Files:
    return authority.issue("member", names=(NAME,))


def member_tls(
    authority: Authority, files: Files, name: str = NAME, may_be_plain: bool = False, notes: list[str] | None = None
) -> MemberTls:
    def note(level: int, line: str) -> None:
        assert level == logging.WARNING
        if notes is not None:
            notes.append(line)

    pair = Pair(PemFile("cert", files.cert), PemFile("key", files.key))
    return MemberTls(pair, PemFile("ca", authority.ca), name, may_be_plain, note)


def caller(server: Serving, tls: Connector | None) -> bool | str:
    """Whether the server takes the caller for a member, or why it refuses the connection."""
    responses: SimpleQueue[bool | str] = SimpleQueue()
    server.methods["Who"] = lambda call: responses.put(call.is_member) or DISCARD
    stream = Stream(server.address, "/Test/Who", lambda data: None, lambda end: responses.put(end.details), tls=tls)
    response = responses.get(timeout=10)
    stream.cancel()
    return response


def test_member_proves_by_the_name_in_its_certificate(authority: Authority, files: Files) -> None:
    with serving(tls=ServerTls(None, member_tls(authority, files), accepts_plain=False)) as server:
        assert caller(server, member_tls(authority, files)) is True
        assert caller(server, None) is False
        client = member_tls(authority, authority.issue("client"), "")
        assert caller(server, client) == f"a member's certificate must have the name {NAME}"


def test_member_checks_the_other_side_too(authority: Authority, files: Files) -> None:
    impostor = member_tls(authority, authority.issue("client"), "")
    with serving(tls=ServerTls(None, impostor, accepts_plain=False)) as server:
        refusal = caller(server, member_tls(authority, files))
    assert "certificate is not accepted: Hostname mismatch" in str(refusal)


@pytest.mark.parametrize(
    ("in_certificate", "name"),
    [("*.kv.example", "member.kv.example"), ("Member.RaftKV", NAME), (NAME, "MEMBER.raftkv"), ("::1", "::1")],
)
def test_name_is_matched_as_at_the_start(authority: Authority, in_certificate: str, name: str) -> None:
    tls = member_tls(authority, authority.issue("member", names=(in_certificate,)), name)
    with serving(tls=ServerTls(None, tls, accepts_plain=False)) as server:
        assert caller(server, tls) is True


@pytest.mark.parametrize(("name", "other"), [(f"CN:{NAME}", f"SAN:{NAME}"), (f"SAN:{NAME}", f"CN:{NAME}")])
def test_name_of_one_kind_is_checked_by_both_sides(authority: Authority, name: str, other: str) -> None:
    files = {f"CN:{NAME}": authority.issue(NAME), f"SAN:{NAME}": authority.issue("web", names=(NAME,))}
    member, impostor = member_tls(authority, files[name], name), member_tls(authority, files[other], "")
    with serving(tls=ServerTls(None, member, accepts_plain=False)) as server:
        assert caller(server, member) is True
        assert caller(server, impostor) == f"a member's certificate must have the name {name}"
    with serving(tls=ServerTls(None, impostor, accepts_plain=False)) as server:
        assert f"certificate is not accepted: it does not have the name {name}" in str(caller(server, member))


def test_intermediate_ca_is_trusted_without_its_root(authority: Authority, files: Files, tmp_path: Path) -> None:
    team = Authority(tmp_path, "team", authority)
    own = team.issue("member", names=(NAME, "127.0.0.1"))
    with serving(tls=ServerTls(None, member_tls(team, own), accepts_plain=False)) as server:
        assert caller(server, member_tls(team, own)) is True
    with serving(tls=ServerTls(None, member_tls(authority, files), accepts_plain=False)) as server:
        assert "certificate is not accepted" in str(caller(server, member_tls(team, own))), "the root is not trusted"
    with serving(tls=server_tls(own, team.ca, needs_certificates=True)) as server:
        assert caller(server, ClientTls(team.ca, *team.issue("alice"))) is False


def test_chain_without_its_intermediate_ca_is_refused_with_the_fix(authority: Authority, tmp_path: Path) -> None:
    own = Authority(tmp_path, "team", authority).issue("member", names=(NAME,))
    with pytest.raises(TlsError, match="append its intermediate CAs"):
        member_tls(authority, own)


def by_host(authority: Authority, *names: str, may_be_plain: bool = False) -> MemberTls:
    files = authority.issue("kv1", names)
    pair = Pair(PemFile("cert", files.cert), PemFile("key", files.key))
    return MemberTls(pair, PemFile("ca", authority.ca), "", may_be_plain, lambda *_: None, checks_hosts=True)


def knowing(members: MemberTls, *addresses: str, accepts_plain: bool = False) -> ServerTls:
    known = SimpleNamespace(addresses=lambda: addresses, refresh=lambda: None, describe=lambda: b"")
    return ServerTls(None, members, accepts_plain).with_members(known)


@pytest.mark.parametrize(
    ("name", "address", "fits"),
    [
        ("10.0.0.1", "10.0.0.1:1", True),
        ("10.0.0.2", "10.0.0.1:1", False),
        ("fd00::a", "[fd00:0::A]:1", True),
        ("KV2.example.com", "kv2.Example.com.:1", True),
        ("xn--bcher-kva.example", "bücher.example:1", True),
        ("*.example.com", "kv2.example.com:1", True),
        ("*.example.com", "a.kv2.example.com:1", False),
        ("*.example.com", "example.com:1", False),
        ("*.com", "example.com:1", False),
        ("alice", "kv1:1", False),  # only the common name fits
    ],
)
def test_member_proves_by_a_certificate_for_its_host(authority: Authority, name: str, address: str, fits: bool) -> None:
    with serving(tls=knowing(by_host(authority, "127.0.0.1"), address)) as server:
        response = caller(server, by_host(authority, name))
    assert response is True if fits else "not for the host of any member" in str(response)


def test_member_checks_that_the_other_side_has_a_certificate_for_its_host(authority: Authority) -> None:
    with serving(tls=knowing(by_host(authority, "kv2"), "kv3:1")) as server:
        assert "IP address mismatch" in str(caller(server, by_host(authority, "kv3")))


def test_certificate_for_another_host_counts_as_none_during_a_change(authority: Authority) -> None:
    with serving(tls=knowing(by_host(authority, "127.0.0.1", may_be_plain=True), accepts_plain=True)) as server:
        assert caller(server, by_host(authority, "kv3")) is False


def test_members_of_another_ca_are_refused(authority: Authority, files: Files, tmp_path: Path) -> None:
    other = Authority(tmp_path, "other")
    foreign = member_tls(other, other.issue("member", names=(NAME,)))
    with serving(tls=ServerTls(None, member_tls(authority, files), accepts_plain=False)) as server:
        assert "certificate is not accepted" in str(caller(server, foreign))


def test_members_without_tls_are_reached_during_a_change(authority: Authority, files: Files, tmp_path: Path) -> None:
    """If TLS fails for another reason, the log names it once."""
    notes: list[str] = []
    changing = member_tls(authority, files, may_be_plain=True, notes=notes)
    with serving() as server:
        assert caller(server, changing) is False
        assert "closed the connection during the TLS handshake" in str(caller(server, member_tls(authority, files)))
    assert notes == []
    other = Authority(tmp_path, "other")
    foreign = member_tls(other, other.issue("member", names=(NAME,)))
    with serving(tls=ServerTls(None, foreign, accepts_plain=True)) as server:
        assert caller(server, changing) is False
        assert caller(server, changing) is False
        (line,) = notes
        assert line.startswith(f"connects to {server.address} without TLS, because the server's certificate is not")


def test_member_needs_one_name_of_a_list(authority: Authority) -> None:
    names = "CN:a,CN:b, Inc"
    a, b = (member_tls(authority, authority.issue(name), names) for name in ("a", "b, Inc"))
    with serving(tls=ServerTls(None, a, accepts_plain=False)) as server:
        assert caller(server, b) is True
        assert "must have the name" in str(caller(server, member_tls(authority, authority.issue("b"), "")))


def test_refusals_name_the_missing_key_usage(authority: Authority) -> None:
    """Kubernetes' recipe for openssl makes such certificates, and Go accepts them."""
    recipe, notes = authority.issue_without_digital_signature("recipe"), []
    with pytest.raises(TlsError, match="digitalSignature"):
        member_tls(authority, recipe, "")
    pair = Pair(PemFile("cert", recipe.cert), PemFile("key", recipe.key))
    clients = ClientAccess(pair, PemFile("ca", authority.ca), True, lambda level, line: notes.append(line))
    with serving(tls=ServerTls(clients, None, accepts_plain=False)) as server:
        assert isinstance(caller(server, ClientTls(authority.ca, *recipe)), str)
        assert ["digitalSignature" in line for line in notes] == [True]
