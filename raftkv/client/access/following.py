"""Tells a client under pytest's option `raftkv_isolated` when to move to another test cluster.

A client that a module creates at its import outlives the test that happens to import the module. So it has to use the
cluster that the adapters use at each moment (contrib/redirection.py), or the tests would depend on their order.
"""

import os
from typing import Any

from raftkv.client.access.fixtures import FIXTURES
from raftkv.client.access.isolation import Isolation, is_url_of
from raftkv.client.access.profile import Target, choose_target


class Follower:
    """Remembers for which test cluster a client's parts were made."""

    def __init__(self, isolation: Isolation, url: str, target: Target, options: dict[str, Any]) -> None:
        """`url` is the test cluster's URL that the client was given, or "". `options` are its arguments."""
        self._isolation = isolation
        timeouts = {name: target.options[name] for name in ("timeout", "fail_fast") if name in target.options}
        self._options = options | timeouts | {"profile": False}
        self._url = url
        self._own_cluster = target.addresses if isolation.are_exempt(target.addresses) else []
        self._place = self._current_place()
        if url and not is_url_of(url, FIXTURES.isolated_url()):
            self._place = "", 0  # the settings have kept the URL of an earlier fixture
        self.is_moving = False

    def has_to_move(self) -> bool:
        """Raises NotApplied once the session has ended."""
        # Like an adapter, a client stays with a `RaftCluster` of the test, or with the first of two fixtures.
        if self._isolation.are_exempt(self._own_cluster):
            return False
        if any(is_url_of(self._url, each) for each in FIXTURES.own_urls()[:-1]):
            return False
        return self._place != self._current_place()

    def move(self) -> Target:
        """Return the cluster that the client has to use from now on."""
        place = self._current_place()  # first: with an old place and a new target, the client only moves again
        target = choose_target(None, self._options)
        self._place = place
        self._url = ""
        self._own_cluster = []
        return target

    def _current_place(self) -> tuple[str, int]:
        """Return the cluster's name, and a number that tells apart the tests that share it, or that reuse its ports."""
        default = os.environ.get("RAFTKV_ADDRESSES", "")
        if self._isolation.are_exempt(default.split(",")):
            return default, 0
        url = FIXTURES.isolated_url()
        return url, (0 if url == self._isolation.url else FIXTURES.generation())


def follower_for(given: object, target: Target, options: dict[str, Any]) -> Follower | None:
    """Return a `Follower` for a client that has no addresses, or the URL that a fixture has put into RAFTKV_URL."""
    if (isolation := FIXTURES.isolation) is None:
        return None
    if target.is_default:
        return Follower(isolation, "", target, options)
    if isinstance(given, str) and isolation.has_named(given):
        return Follower(isolation, given, target, options)
    return None
