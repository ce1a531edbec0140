"""Helps tests of timeouts to pass on a busy machine, where nothing is certain to happen within a short time."""

import re
from contextlib import contextmanager

import pytest

from raftkv import NotApplied
from tests.support.processes import wait_until


@contextmanager
def timeout_of(client, seconds=60.0):
    """Give the calls in the block another timeout. So a client with a short one can make calls that must succeed."""
    client = getattr(client, "client", client)  # that of `Tasks`
    before = client._timeout
    client._timeout = client._cluster.timeout = seconds
    try:
        yield
    finally:
        client._timeout = client._cluster.timeout = before


def times_out(call, says, kind=NotApplied):
    """Return the error of a call that must fail. What it says depends on the responses that came before the timeout. So
    repeat the call until its error matches `says`."""

    def attempt():
        with pytest.raises(NotApplied if kind is NotApplied else (NotApplied, kind)) as caught:
            call()
        print(repr(caught.value))
        return isinstance(caught.value, kind) and re.search(says, str(caught.value)) and caught.value

    return wait_until(attempt, f"the call fails with {says!r}", 30)
