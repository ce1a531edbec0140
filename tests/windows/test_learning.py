"""The playground and the lab."""

import json
import re
from urllib.request import ProxyHandler, Request, build_opener

from raftkv.tools.playground.server import SECRET_HEADER
from tests.modules.lab.samples import ONE_PAGE, WRONG
from tests.support.processes import free_addresses, wait_until
from tests.windows.console import RAFTKV


def test_playground_replicates_obeys_its_page_and_stops_at_ctrl_c(start):
    program = start(RAFTKV, "playground", "--no-browser")
    url = program.wait_for(r"(http://\S+)\n")[1]

    def fetch(path, *data_and_headers):
        with build_opener(ProxyHandler({})).open(Request(url + path, *data_and_headers), timeout=60) as response:
            return response.read().decode()

    def members():
        return json.loads(fetch("raft.json"))["members"]

    wait_until(lambda: all("pet=fox" in str(member) for member in members()), "all logs have the examples")
    headers = {SECRET_HEADER: re.search(r'"secret": ?"(.+?)"', fetch(""))[1], "Content-Type": "application/json"}
    fetch("do", b'{"do": "kill", "node": 1}', headers)
    assert [member["id"] for member in members() if member["state"] != "up"] == [1]
    program.stop()


def test_lab_judges_its_skeleton_a_mistake_and_a_solution(start, directory):
    start(RAFTKV, "lab", "new", "mine.py").finish()
    assert "none is elected" in start(RAFTKV, "lab", "check", "mine.py").finish(1)
    (directory / "mine.py").write_text(WRONG["votes_twice"], "utf-8")
    start(RAFTKV, "lab", "check", "mine.py", "--save", "story", "--page", "story.html").finish(1)
    assert "leads term 1 with 1 of 3 votes" in (directory / "story.html").read_text("utf-8")
    start(RAFTKV, "lab", "check", "mine.py", "--replay", "story").finish(1)
    (directory / "mine.py").write_text(ONE_PAGE, "utf-8-sig")  # as older versions of Notepad save it
    assert "No mistake found" in start(RAFTKV, "lab", "check", "mine.py").finish()


def test_lab_nodes_keep_a_write_through_kills_and_stop_at_ctrl_c(start, directory):
    (directory / "mine.py").write_text(ONE_PAGE, "utf-8")
    (directory / "config.ini").write_text("[DEFAULT]\nELECTION_TIMEOUT = 2\n")
    addresses = free_addresses(3)

    def start_nodes():
        nodes = [start(RAFTKV, "lab", "run", "mine.py", id, *addresses) for id in (1, 2, 3)]
        for node in nodes:
            node.wait_for("ready on")
        return nodes

    client = RAFTKV, addresses[0], "--timeout=60", "-c"
    nodes = start_nodes()
    assert start(*client, "SET colour blue").finish() == "OK\n"
    for node in nodes:
        node.kill()
    nodes = start_nodes()
    assert start(*client, "GET colour").finish() == "blue\n"
    for node in nodes:
        node.stop()
