"""Which web sites may use the JSON gateway."""

import pytest

from raftkv.api.http.origins import Origins, names_one_of
from raftkv.api.http.session import HttpRequest

ADDRESSES = ["10.0.0.1:50051", "KV2.example.com:50051"]


class Response:
    """Notes the status of a refusal."""

    status = None

    def respond(self, status, body, headers):
        self.status = status


def admit(origin, host="10.0.0.1:50051", allowed=""):
    """Return whether the request is admitted, and the headers that let the page read the response."""
    fields = {b"origin": origin, b"host": host.encode()}
    request = HttpRequest("POST", "/v3/kv/range", "", b"", [(name, value) for name, value in fields.items() if value])
    response = Response()
    origins = Origins(allowed, lambda: ADDRESSES)
    is_admitted = origins.admit(request, response)
    assert response.status == (None if is_admitted else 403)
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
    assert not admit(origin, host)[0]
    assert not admit(origin, host, "http://a.example, http://b.example")[0]


def test_foreign_name_that_resolves_to_the_node_is_refused():
    """DNS rebinding: the browser takes the page and the node for the same site."""
    assert not admit(b"http://foreign.example:50051", "foreign.example:50051")[0]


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
