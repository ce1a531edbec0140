"""Which requests the playground's server serves. Other web sites can also send it requests, through the reader's
browser."""

import json
import socket
import threading
from http.client import HTTPConnection, RemoteDisconnected

import pytest

from raftkv.server.web.document import document
from raftkv.tools.playground.actions import ActionError
from raftkv.tools.playground.server import SECRET_HEADER, PageServer


@pytest.fixture(scope="module")
def server():
    done = []

    def act(action):
        if action == {"do": "fail"}:
            raise ActionError("node 9 does not run")
        done.append(action)

    def view(run, after, since):
        if run == "bug":
            raise ZeroDivisionError
        return [run, after, since]

    with PageServer(0, lambda secret: document("playground", data={"secret": secret}), view, act) as server:
        server.done = done
        threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01}, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def ask(server):
    connection = HTTPConnection(*server.server_address)
    server.done.clear()

    def ask(method, path, body=None, **headers):
        """The status and the body of the response; a header given as None is left out."""
        host = "{}:{}".format(*server.server_address)
        default = {"Host": host, SECRET_HEADER: server.secret, "Content-Type": "application/json"}
        sent = default | {name.replace("_", "-"): value for name, value in headers.items()}
        connection.putrequest(method, path, skip_host=True)
        if body is not None:
            sent.setdefault("Content-Length", str(len(body)))
        for name, value in sent.items():
            if value is not None:
                connection.putheader(name, value)
        connection.endheaders(body)
        response = connection.getresponse()
        return response.status, response.read().decode()

    yield ask
    connection.close()


def test_server_starts_without_a_reverse_lookup(monkeypatch):
    looked_up = []
    monkeypatch.setattr(socket, "gethostbyaddr", lambda host: looked_up.append(host) or (host, [], [host]))
    with PageServer(0, str, print, print) as server:
        assert server.url == f"http://127.0.0.1:{server.socket.getsockname()[1]}/"
    assert looked_up == []


KILL = json.dumps({"do": "kill", "node": 1}).encode()


def test_page_has_the_secret_that_actions_need(server, ask):
    status, html = ask("GET", "/")
    assert status == 200
    assert server.secret in html


def test_page_may_not_be_framed(server):
    connection = HTTPConnection(*server.server_address)
    connection.request("GET", "/")
    response = connection.getresponse()
    assert "frame-ancestors 'none'" in response.getheader("Content-Security-Policy")
    connection.close()


def test_state_after_an_event_gets_a_response(ask):
    assert ask("GET", "/raft.json?after=7&run=ab&since=1.5") == (200, '["ab", 7, 1.5]')
    assert ask("GET", "/raft.json") == (200, '["", 0, null]')
    assert ask("GET", "/raft.json?since=then")[0] == 400


def test_bug_shows_its_traceback(ask, capsys):
    with pytest.raises(RemoteDisconnected):
        ask("GET", "/raft.json?run=bug")
    assert "ZeroDivisionError" in capsys.readouterr().err


def test_closed_connection_shows_nothing(server, capsys):
    try:
        raise BrokenPipeError
    except BrokenPipeError:
        server.handle_error(None, None)
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize("after", ["-1", "x", "%C2%B2", "1" * 5000], ids=["negative", "text", "power", "long"])
def test_wrong_number_of_an_event_is_refused(ask, after):
    assert ask("GET", f"/raft.json?after={after}")[0] == 400


def test_action_of_the_page_is_carried_out(server, ask):
    own = f"http://localhost:{server.server_address[1]}"
    assert ask("POST", "/do", KILL, Host=own.removeprefix("http://"), Origin=own) == (200, "{}")
    assert server.done == [{"do": "kill", "node": 1}]


@pytest.mark.parametrize(
    "headers",
    [
        {"Host": "attacker.example:80"},
        {"Host": None},
        {"Origin": "http://attacker.example"},
        {"Origin": "null"},
        {"Origin": "https://127.0.0.1"},
        {SECRET_HEADER: None},
        {SECRET_HEADER: "guessed"},
    ],
    ids=str,
)
def test_action_of_another_site_is_refused(server, ask, headers):
    assert ask("POST", "/do", KILL, **headers)[0] == 403
    assert server.done == []


def test_state_is_not_shown_to_another_site(ask):
    assert ask("GET", "/raft.json", Host="attacker.example")[0] == 403
    assert ask("GET", "/", Host="attacker.example")[0] == 403


def test_impossible_action_is_explained(ask):
    assert ask("POST", "/do", b'{"do": "fail"}') == (409, '{"error": "node 9 does not run"}')


@pytest.mark.parametrize("body", [b"{", b"\xff", b"[" * 5000], ids=["cut", "no text", "deep"])
def test_malformed_action_is_refused(ask, body):
    assert ask("POST", "/do", body)[0] == 400


@pytest.mark.parametrize(
    "length", ["1000000", "-1", "x", None, "1" * 5000], ids=["big", "negative", "text", "none", "long"]
)
def test_action_without_a_possible_length_is_refused(ask, length):
    reason = '{"error": "an action needs a Content-Length of at most 100000 bytes"}'
    assert ask("POST", "/do", Content_Length=length) == (413, reason)


def test_other_paths_and_methods_are_refused(ask):
    assert ask("GET", "/do")[0] == 404
    assert ask("POST", "/", b"{}")[0] == 404
    assert ask("DELETE", "/")[0] == 501
