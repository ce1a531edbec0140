"""Points the adapters to the cluster of a pytest fixture.

A framework reads its settings before the first test, so they name the developer's real cluster, and a test cannot
create the adapter's client again by itself.
"""

from __future__ import annotations

import os
import re
import threading
import warnings
from typing import Any, Final

from raftkv import Error
from raftkv.client.internal import FIXTURES, checked_addresses
from raftkv.contrib.settings import Location, read_location

_KEPT_OPTIONS: Final = "timeout", "fail_fast", "transport"
"""The arguments of a client that still apply in a test. All others say where the real cluster is, or how to log in."""
_OUTLIVED: Final = "this thread has outlived its test's raftkv cluster: stop it before the test ends"
_NOT_ACTIVE: Final = (
    "this would reach the real raftkv cluster, since the test's cluster is not active yet, or no longer: "
    "move the call into a fixture that requests raft_cluster or shared_raft_cluster"
)
_warned: Final[set[str]] = set()


def fixture_url(location: Location) -> str | None:
    """Return the URL that replaces this location in a test, or None if the location is to be used as it is. Raises
    RuntimeError if a test would reach the real cluster while no fixture is active: in its setup or teardown, or from a
    thread that has outlived the test."""
    if not FIXTURES.former_urls:
        return None
    active = FIXTURES.active.copy()
    is_leftover = threading.current_thread() in FIXTURES.leftover_threads
    if not (active or is_leftover or FIXTURES.is_requested):
        return None
    try:
        text, _ = read_location(location)
        addresses, options = checked_addresses(text) if text else ([], {})
    except Error:  # creating the client will raise the same error
        return None
    name = _comparable(location)
    if own := [url for url in active if name == _comparable(url)]:
        return own[0]
    if not (addresses or options.get("profile")) or name in map(_comparable, FIXTURES.former_urls.copy()):
        if active:
            return active[-1]
        if is_leftover:
            raise RuntimeError(_OUTLIVED)
        if not _is_test_cluster(addresses or os.environ.get("RAFTKV_ADDRESSES", "").split(",")):
            raise RuntimeError(_NOT_ACTIVE)
    elif active and not _is_test_cluster(addresses):
        _warn_once(", ".join(addresses) or options["profile"])
    return None


def redirected(url: str | None, location: str | None, arguments: dict[str, Any]) -> tuple[str | None, dict[str, Any]]:
    """Return the location and arguments of a client: those of the test's cluster if `fixture_url` has returned a `url`,
    and otherwise the given ones, from `client_settings`."""
    if url is None:
        return location, arguments
    given = arguments | (checked_addresses(location)[1] if location else {})
    return url, {name: given[name] for name in _KEPT_OPTIONS if name in given} | {"profile": False}


def _is_test_cluster(addresses: list[str]) -> bool:
    return bool(addresses) and all(map(FIXTURES.is_test_address, addresses))


def _comparable(location: Location) -> str | None:
    """Return the location without its password, which Celery's transport keeps apart."""
    try:
        text, _ = read_location(location)
    except Error:
        return None
    return text and re.sub(r"(://[^:]*):.*@", r"\1@", text)


def _warn_once(place: str) -> None:
    if place not in _warned:
        advice = "take its location from RAFTKV_URL, or leave it empty"
        text = f"an adapter of raftkv uses {place}, not the cluster of the test's fixture: {advice}"
        warnings.warn(text, RuntimeWarning, stacklevel=1)
        # Mark the place only after `warn` has returned: if warnings are errors, each call has to fail.
        _warned.add(place)
