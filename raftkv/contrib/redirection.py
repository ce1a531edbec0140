"""Points the adapters to the cluster of a pytest fixture.

A framework reads its settings before the first test, so they name the developer's real cluster, and a test cannot
create the adapter's client again by itself.
"""

from __future__ import annotations

import re
import threading
import warnings
from typing import Any, Final

from raftkv import Error
from raftkv.client.internal import FIXTURES, checked_addresses
from raftkv.contrib.settings import Location, read_location

_KEPT_OPTIONS: Final = "timeout", "fail_fast", "transport"
"""All other arguments of a client say where the real cluster is, or how to log in to it."""
_warned: Final[set[str]] = set()


def fixture_url(location: Location) -> str | None:
    """Return the URL that replaces this location in a test, or None if the location applies. Raises RuntimeError in a
    thread that a test has left behind, whose work is not meant for the real cluster."""
    if not FIXTURES.former_urls:
        return None
    active = FIXTURES.active.copy()
    if not (active or threading.current_thread() in FIXTURES.leftover_threads):
        return None
    try:
        text, _ = read_location(location)
        addresses, options = checked_addresses(text) if text else ([], {})
    except Error:  # creating the client raises it again
        return None
    name = _comparable(location)
    if own := [fixture.url for fixture in active if name == _comparable(fixture.url)]:
        return own[0]
    if not (addresses or options.get("profile")) or name in map(_comparable, FIXTURES.former_urls.copy()):
        if not active:
            raise RuntimeError("this thread has outlived its test's raftkv cluster: stop it before the test ends")
        return active[-1].url
    if active and not (addresses and all(map(active[-1].is_test_address, addresses))):
        _warn_once(", ".join(addresses) or options["profile"])
    return None


def redirected(url: str | None, location: str | None, arguments: dict[str, Any]) -> tuple[str | None, dict[str, Any]]:
    """Apply the result of `fixture_url` to that of `client_settings`."""
    if url is None:
        return location, arguments
    given = arguments | (checked_addresses(location)[1] if location else {})
    return url, {name: given[name] for name in _KEPT_OPTIONS if name in given} | {"profile": False}


def _comparable(location: Location) -> str | None:
    """Return the location without its password, which Celery's transport keeps apart."""
    try:
        text, _ = read_location(location)
    except Error:
        return None
    return text and re.sub(r"(://[^:]*):.*@", r"\1@", text)


def _warn_once(place: str) -> None:
    if place not in _warned:
        _warned.add(place)
        advice = "take its location from RAFTKV_URL, or leave it empty"
        text = f"an adapter of raftkv uses {place}, not the cluster of the test's fixture: {advice}"
        warnings.warn(text, RuntimeWarning, stacklevel=1)
