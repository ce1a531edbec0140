"""Which web sites may use a node's HTTP API."""

import pytest

from raftkv.server.api.http.origins import Origins, names_one_of
from raftkv.server.api.http.session import HttpRequest

ADDRESSES = ["10.0.0.1:50051", "KV2.example.com:50051"]


def admit(origin, host="10.0.0.1:50051", allowed=""):
    """Return whether the request is admitted, and the headers that let the page read the response."""
    fields = {b"origin": origin, b"host": host.encode()}
    request = HttpRequest("POST", "/v3/kv/range", "", b"", [(name, value) for name, value in fields.items() if value])
    origins = Origins(allowed, (), lambda: ADDRESSES)
    is_admitted = not origins.refusal_of_origin(request)
    return is_admitted, dict(origins.cors_headers(request))


@pytest.mark.parametrize("allowed", ["", "http://a.example"])
def test_programs_other_than_browsers_are_not_affected(allowed):
    assert admit(b"", "any.example", allowed) == (True, {})


@pytest.mark.parametrize(
    "origin",
    [
        "http://10.0.0.1:50051",
        "http://127.0.0.1:50051",
        "http://localhost:8080",
        "http://localhost",
        "http://[::1]:50051",
        "http://[::1]",
        "http://kv2.example.com:50051",
        "http://kv2.example.com",
        "https://behind-a-proxy.example",
    ],
)
def test_page_of_the_node_itself_is_admitted(origin):
    assert admit(origin.encode(), origin.partition("://")[2])[0]


@pytest.mark.parametrize(
    ("origin", "host"),
    [
        (b"http://foreign.example", "127.0.0.1:50051"),
        (b"http://127.0.0.1:8000", "127.0.0.1:50051"),
        (b"null", "127.0.0.1:50051"),
        (b"null", ""),
        (b"\xff", "127.0.0.1:50051"),
    ],
)
def test_page_of_another_site_is_refused(origin, host):
    assert admit(origin, host) == (False, {})
    assert not admit(origin, host, "http://a.example, http://b.example")[0]


def test_foreign_name_that_resolves_to_the_node_is_refused():
    """DNS rebinding: the browser takes the page and the node for the same site."""
    assert not admit(b"http://foreign.example:50051", "foreign.example:50051")[0]


@pytest.mark.parametrize(
    ("host", "allowed", "hosts", "is_served"),
    [
        ("foreign.example:50051", "", (), False),
        ("foreign.example:50051", "http://kv.example:50051", ["kv.example"], False),
        ("localhost.foreign.example", "", (), False),
        ("127.0.0.1.foreign.example", "", (), False),
        ("192.0.2.7:8080", "", (), True),
        ("[::1]:50051", "", (), True),
        ("localhost:50051", "", (), True),
        ("kv2.example.com:50051", "", (), True),
        ("kv.example:50051", "http://KV.example:50051/", (), True),
        ("kv.example:50051", "", ["kv.example"], True),
        ("foreign.example", "*", (), True),
    ],
)
def test_host_name_must_be_known_unless_tls_has_checked_it(host, allowed, hosts, is_served):
    origins = Origins(allowed, hosts, lambda: ADDRESSES)
    request = HttpRequest("GET", "/usage.json", "", b"", [(b"host", host.encode())])
    assert (origins.refusal_of_host(request, has_tls=False) == "") == is_served
    assert origins.refusal_of_host(request, has_tls=True) == ""


def test_listed_origins_are_admitted():
    allowed = "http://a.example/, HTTP://B.example:81"
    for origin in ("http://a.example", "http://b.example:81"):
        headers = {"Access-Control-Allow-Origin": origin, "Vary": "Origin"}
        assert admit(origin.encode(), allowed=allowed) == (True, headers)
    assert not admit(b"http://b.example", allowed=allowed)[0]


def test_star_admits_all_pages():
    assert admit(b"null", allowed="*")[0]


@pytest.mark.parametrize(("listed", "fits"), [("fd00::1", True), ("[fd00:0::1]", True), ("fd00::1:2", False)])
def test_listed_ipv6_host_needs_no_brackets(listed, fits):
    request = HttpRequest("GET", "/", "", b"", [(b"host", b"[fd00::1]:2379")])
    assert names_one_of(request, [listed]) == fits
