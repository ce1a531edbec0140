"""Points the adapters to the cluster of a pytest fixture, or to that of an isolated pytest session.

A framework reads its settings before the first test, so they name the developer's real cluster, and a test cannot
create the adapter's client again by itself.
"""

import os
import re
import threading
from collections.abc import Iterable
from typing import Any, Final

from raftkv import Error, NotApplied
from raftkv.client.internal import FIXTURES, checked_addresses
from raftkv.contrib.settings import Location, read_location

_KEPT_OPTIONS: Final = "timeout", "fail_fast", "transport"
"""The arguments of a client that still apply in a test. All others say where the real cluster is, or how to log in."""
_IDENTIFYING_OPTIONS: Final = "members", "profile"
"""The options that say which cluster a URL without a host means."""
_ISOLATE: Final = "set raftkv_isolated = true in pytest's configuration"
_OUTLIVED: Final = f"this thread has outlived its test's raftkv cluster: stop it before the test ends, or {_ISOLATE}"
_NOT_ACTIVE: Final = (
    "this would reach the real raftkv cluster, since the test's cluster is not active yet, or no longer: "
    f"{_ISOLATE}, or move the call into a fixture that requests raft_cluster or shared_raft_cluster"
)
_OTHER_FIX: Final = f"{_ISOLATE}, or take the adapter's location from RAFTKV_URL"


def fixture_url(location: Location) -> str | None:
    """Return the URL that replaces this location in a test, or None if the location is to be used as it is. Raises
    RuntimeError if a test with a fixture would reach a real cluster: by another location than RAFTKV_URL, in its setup
    or teardown, or from a thread that has outlived it. Also raises it after the end of an isolated session."""
    is_isolated = FIXTURES.isolation is not None
    if not (FIXTURES.former_urls or is_isolated):
        return None
    active = FIXTURES.active.copy()
    is_leftover = threading.current_thread() in FIXTURES.leftover_threads
    if not (active or is_leftover or FIXTURES.is_requested or is_isolated):
        return None
    try:
        text, _ = read_location(location)
        addresses, options = checked_addresses(text) if text else ([], {})
    except Error:  # creating the client will raise the same error
        return None
    is_empty = not (addresses or options.get("profile"))
    if is_isolated:
        return _isolated_url(location, addresses, is_empty)
    if own := _same_urls(location, active, is_strict=True):
        return own[0]
    known = FIXTURES.former_urls.copy()
    if not (active or _is_test_cluster(addresses)):  # settings that the test's setup imports may set the variable
        known.add(os.environ.get("RAFTKV_URL", ""))
    if is_empty or _same_urls(location, known, is_strict=_is_test_cluster(addresses)):
        if active:
            return active[-1]
        if is_leftover:
            raise RuntimeError(_OUTLIVED)
        if not _is_test_cluster(_default_addresses() if is_empty else addresses):
            raise RuntimeError(_NOT_ACTIVE)
    elif active and not _is_test_cluster(addresses):
        place = ", ".join(addresses) or options["profile"]
        raise RuntimeError(f"this would reach {place}, not the raftkv cluster of the test's fixture: {_OTHER_FIX}")
    return None


def _isolated_url(location: Location, addresses: list[str], is_empty: bool) -> str | None:
    """Like `fixture_url`, under `raftkv_isolated`. It replaces every location, except that of an active fixture's
    cluster or of a `RaftCluster` that a test runs itself."""
    assert FIXTURES.isolation is not None
    if FIXTURES.isolation.are_exempt(addresses):
        return None
    if is_empty and FIXTURES.isolation.are_exempt(default := _default_addresses()):
        return f"raftkv://{','.join(default)}"  # not None, since the adapter's options may name a profile
    for url in FIXTURES.own_urls():
        if addresses and {*addresses} <= {*checked_addresses(url)[0]}:
            return url if _same_urls(location, [url], is_strict=True) else None
    try:
        return FIXTURES.isolated_url()
    except NotApplied as error:
        raise RuntimeError(str(error)) from None


def current_test(location: Location) -> tuple[str, int] | None:
    """Like `fixture_url`, with a number that also tells apart the tests that share a cluster."""
    try:
        generation = FIXTURES.generation()  # first: a caller that gets an old number with a new URL only asks again
    except NotApplied:  # the session has ended, which `fixture_url` reports
        generation = 0
    return None if (url := fixture_url(location)) is None else (url, generation)


def redirected(url: str | None, location: str | None, arguments: dict[str, Any]) -> tuple[str | None, dict[str, Any]]:
    """Return the location and arguments of a client: those of the test's cluster if `fixture_url` has returned a `url`,
    and otherwise the given ones, from `client_settings`."""
    if url is None:
        return location, arguments
    given = arguments | (checked_addresses(location)[1] if location else {})
    kept = {name: given[name] for name in _KEPT_OPTIONS if name in given}
    # A client that is given the URL itself would move to the next test's cluster, and take this test's tasks along.
    addresses, of_test = checked_addresses(url)
    return ",".join(addresses), kept | of_test | {"profile": False}


def _is_test_cluster(addresses: list[str]) -> bool:
    return bool(addresses) and FIXTURES.running_addresses.issuperset(addresses)


def _default_addresses() -> list[str]:
    return os.environ.get("RAFTKV_ADDRESSES", "").split(",")


def _same_urls(location: Location, urls: Iterable[str], is_strict: bool) -> list[str]:
    """Return the URLs that differ from the location at most in their options. With `is_strict`, their TLS options have
    to match too: a test may give an adapter a certificate for a test cluster on purpose."""
    name = _comparable(location, is_strict)
    return [url for url in urls if name is not None and name == _comparable(url, is_strict)]


def _comparable(location: Location, is_strict: bool) -> tuple[str, set[str]] | None:
    """Return the location without its password, which Celery's transport keeps apart, and the options that count."""
    try:
        text, _ = read_location(location)
    except Error:
        return None
    place, _, query = re.sub(r"(://[^:]*):.*@", r"\1@", text or "").partition("?")
    options = {option.partition("=")[0]: option for option in query.split("&") if option}
    if is_strict:
        return place, {option for name, option in options.items() if name not in _KEPT_OPTIONS}
    has_address = bool(place.rpartition("@")[2].removeprefix("raftkv://"))
    return place, {option for name, option in options.items() if name in _IDENTIFYING_OPTIONS and not has_address}
