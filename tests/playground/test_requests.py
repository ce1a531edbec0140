"""Reads and writes that the reader makes in the playground."""

import threading
from types import SimpleNamespace

import pytest

from raftkv.local.process import wait_until
from raftkv.playground.cluster import ActionError
from raftkv.playground.requests import MAX_WAITING, PlaygroundRequests
from tests.support.long_tests import slow_variants
from tests.support.ports import free_addresses


def find(requests, number):
    return next(request for request in requests.list() if request["number"] == number)


@pytest.mark.parametrize(("key", "value"), [("\ud800", "v"), ("k", "\ud800"), ("k" * 1001, "v"), ("k", "ü" * 501)])
@slow_variants
def test_text_that_the_page_cannot_send_or_show_is_refused(playground, key, value):
    before = playground.situation()["requests"]
    with pytest.raises(ActionError):
        playground.write(1, key, value)
    assert playground.situation()["requests"] == before


def test_request_to_a_stopped_node_says_that_nothing_was_done(playground):
    playground.kill(1)
    playground.write(1, "k", "v")
    request = wait_until(
        lambda: (r := playground.situation()["requests"][0])["state"] != "waiting" and r, "response", 10
    )
    assert (request["state"], request["response"]) == ("failed", "the node does not run, and has done nothing")
    playground.restore()


def test_waiting_requests_count_even_if_later_ones_have_pushed_them_out_of_the_list(playground):
    requests, (paused, running) = PlaygroundRequests(), playground.nodes[:2]

    def has_response(number):
        return find(requests, number)["state"] != "waiting"

    playground.pause(paused.id)
    for _ in range(MAX_WAITING - 1):
        assert requests.send(paused, "k")
    for _ in range(40):
        number = requests.send(running, "k")
        wait_until(lambda number=number: has_response(number), "a response", 30)
    last = requests.send(paused, "k")
    assert last is not None
    assert requests.send(running, "k") is None
    playground.restore()
    wait_until(lambda: has_response(last), "a response", 30)
    wait_until(lambda: requests.send(running, "k"), "a request is accepted again", 30)


def test_request_whose_thread_cannot_start_fails_and_does_not_count_as_waiting(monkeypatch):
    def refuse(thread):
        raise RuntimeError("can't start new thread")

    requests, node = PlaygroundRequests(), SimpleNamespace(id=1, is_running=True, address=free_addresses(1)[0])
    monkeypatch.setattr(threading.Thread, "start", refuse)
    for _ in range(MAX_WAITING + 1):
        number = requests.send(node, "k")
        assert number is not None
        request = find(requests, number)
        assert request["state"] == "failed"
        assert "thread" in request["response"]
