"""The page that polls its server for the state of the cluster: what it shows if the server is lost, and how users log
in."""

import json
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import pytest

from raftkv.server.web.document import document, security_headers
from tests.harness.browser.moments import log, member, moment
from tests.support.long_tests import slow_test

MEMBERS = [member(n, term=7, leader=3) for n in (1, 2, 3)]
HEADLINE = "document.getElementById('headline').textContent"


class Server:
    """Sends the page of a node, and the same members at every request; with a password only to a logged-in user."""

    def __init__(self) -> None:
        self.password = ""
        self.refusal = ""
        self.requests = 0
        self.members = MEMBERS
        self.findings = []
        server = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                html = document("node")
                if self.path == "/":
                    self.respond(200, html, "text/html; charset=utf-8", security_headers(html))
                elif server.refusal:
                    self.respond(401, json.dumps({"error": server.refusal}), headers={"Raftkv-Authentication": "off"})
                elif server.password and self.headers["Authorization"] != "a token":
                    self.respond(401, "{}")
                elif self.path == "/doctor.json":
                    self.respond(200, json.dumps({"summary": "", "findings": server.findings}))
                else:
                    server.requests += 1
                    self.respond(200, json.dumps(moment(server.requests / 4, server.members)))

            def do_POST(self) -> None:
                given = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                if self.path != "/v3/auth/authenticate":
                    self.respond(200, '{"header": {"revision": "1"}}')  # no keys, and no roles
                    return
                is_right = given == {"name": "ann", "password": server.password}
                self.respond(*((200, '{"token": "a token"}') if is_right else (400, '{"message": "wrong password"}')))

            def respond(self, status: int, text: str, kind: str = "application/json", headers: dict = {}) -> None:  # noqa: B006
                body = text.encode()
                self.send_response(status)
                for name, value in {"Content-Type": kind, "Content-Length": str(len(body)), **headers}.items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_: object) -> None:
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self._server.handle_error = lambda *_: None  # a browser that has left
        self.address = f"http://127.0.0.1:{self._server.server_port}/"
        Thread(target=self._server.serve_forever, kwargs={"poll_interval": 0.01}).start()

    def stop(self) -> None:
        self._server.shutdown()
        self._server.server_close()


@pytest.fixture
def server():
    server = Server()
    yield server
    server.stop()


@slow_test
def test_page_keeps_asking_for_moments(server, new_page):
    page = new_page()
    page.open(server.address)
    page.wait_for("raft.cluster.time >= 1")
    assert page.run(HEADLINE) == "Node 3 leads in term 7"


@slow_test
def test_user_logs_in_at_the_second_attempt(server, new_page):
    server.password = "<secret>"
    page = new_page()
    page.expected_error = "status of 40"
    page.open(server.address)
    page.wait_for("document.activeElement.name === 'name'")
    for password, outcome in ("wrong", "#login [role=alert]:not(:empty)"), ("<secret>", ".node.leader"):
        page.run("document.activeElement.form.reset()")
        page.call("Input.insertText", text="ann")
        page.press("Tab")
        page.call("Input.insertText", text=password)
        page.press("Enter")
        page.wait_for(f"document.querySelector('{outcome}') !== null")
        page.run("document.querySelector('[name=name]')?.focus()")
    assert page.run("document.querySelector('#login').childElementCount") == 0


@slow_test
def test_refusal_while_authentication_is_off_is_shown_instead_of_the_form(server, new_page):
    page = new_page()
    page.expected_error = "status of 40"
    page.open(server.address)
    page.wait_for("raft.cluster.time > 0")
    server.refusal = "a client needs a certificate"
    text = page.wait_for("document.getElementById('login').textContent")
    assert text == "This node refuses to show the cluster: a client needs a certificate."
    server.password = "secret"
    server.refusal = ""
    page.wait_for("document.activeElement.name === 'name'")
    server.refusal = "not in a trusted network"
    page.wait_for("!document.querySelector('form') && document.body.innerText.includes('trusted network')")
    server.password = server.refusal = ""
    page.wait_for("document.querySelector('.node.leader').checkVisibility()")
    assert page.run("document.getElementById('login').textContent") == ""


@slow_test
def test_member_without_its_data_is_shown_with_its_progress(server, new_page):
    server.findings = [{"level": "warning", "name": "wiped", "problem": "no data", "mend": "", "members": [1]}]
    page = new_page()
    page.open(server.address)
    for last in (3, 6):
        server.members = [member(1, 7, 3, log=log(last, [(7, 1)])), *MEMBERS[1:]]
        page.wait_for(f"document.querySelector('.repair')?.innerText.includes('has {last} of 9 entries')")
        assert page.run("document.querySelector('.repair progress').position") == pytest.approx(last / 9)


@slow_test
def test_advice_that_applies_to_several_members_is_shown_once(server, new_page):
    server.findings = [
        {"level": "warning", "name": "unreachable", "problem": "1 is down", "mend": "Start it.", "members": [1]},
        {"level": "warning", "name": "disk", "problem": "3 is full", "mend": "Free space.", "members": [3]},
        {"level": "warning", "name": "unreachable", "problem": "2 is down", "mend": "Start it.", "members": [2]},
    ]
    page = new_page()
    page.open(server.address)
    page.wait_for("document.querySelector('.findings .mend') !== null")
    items = "[...document.querySelectorAll('.findings li')]"
    assert page.run(f"{items}.map((item) => [...item.children].map((line) => line.textContent))") == [
        ["warning: 1 is down", "warning: 2 is down", "Start it."],
        ["warning: 3 is full", "Free space."],
    ]


@slow_test
def test_headline_counts_findings_instead_of_saying_all_up(server, new_page):
    finding = {"name": "disk", "problem": "full", "mend": "", "members": [1]}
    server.findings = [{**finding, "level": level} for level in ("critical", "warning", "warning")]
    page = new_page()
    page.open(server.address)
    summary = "document.getElementById('summary').textContent"
    page.wait_for(f"{summary} === '3 members · 1 critical finding · 2 warnings'")
    server.findings = []
    page.wait_for(f"{summary} === '3 members · all up'")


@slow_test
def test_moment_that_arrives_after_the_page_was_hidden_causes_no_further_request(server, new_page):
    page = new_page()
    page.open(server.address)
    page.wait_for("raft.cluster.time > 0")
    received = page.run("""new Promise((done) => {
        let received = 0;
        raft.on("received", () => received++);  // DOCTOR's findings are requested then
        const plain = fetch;
        window.fetch = async (path, options) => {
            if (!path.startsWith("raft.json")) return plain(path, options);
            const moment = await (await plain(path, options)).json();
            Object.defineProperty(document, "hidden", {value: true});
            received = 0;
            setTimeout(() => done(received));
            return {ok: true, json: () => moment};
        };
    })""")
    assert received == 0


@slow_test
def test_page_says_that_its_server_is_lost_and_names_the_other_members(server, new_page):
    page = new_page()
    page.open(server.address)
    page.wait_for("raft.cluster.time > 0")
    page.expected_error = "ERR_"
    server.stop()
    page.wait_for("document.getElementById('notice').textContent.includes('(the connection has failed)')")
    links = page.run("[...document.querySelectorAll('#notice a')].map((link) => link.href)")
    assert links == [f"http://127.0.0.1:{50050 + n}/" for n in (1, 2, 3)]


@slow_test
def test_page_gives_the_latest_reason_for_the_loss_of_its_server(server, new_page):
    page = new_page()
    page.open(server.address)
    page.wait_for("raft.cluster.time > 0")
    notice = "document.getElementById('notice').textContent"
    page.run("window.fetch = async () => new Response('{}', {status: 503}); 0")
    page.wait_for(f"{notice}.includes('(status 503)')")
    page.run("document.querySelector('#notice a').focus()")
    page.run("window.fetch = () => Promise.reject(new Error('refused')); 0")
    page.wait_for(f"{notice}.includes('(refused)')")
    assert page.run(notice).endswith("the page of node 1, node 2, node 3.")
    assert page.run("document.activeElement.textContent") == "node 1"


@slow_test
def test_page_withdraws_its_health_while_its_server_is_lost(server, new_page):
    page = new_page()
    page.open(server.address)
    claims = "['all up', 'All is well'].filter((text) => document.body.innerText.includes(text)).length"
    page.wait_for(f"{claims} === 2")
    page.run("window.plain = fetch; window.fetch = () => Promise.reject(new Error('down')); 0")
    page.wait_for("document.getElementById('notice').textContent.includes('does not respond')")
    assert page.run(claims) == 0
    page.run("window.fetch = plain; 0")
    page.wait_for(f"{claims} === 2")
