"""Expects the errors of `urllib`."""

from collections.abc import Iterator
from contextlib import contextmanager
from urllib.error import HTTPError

import pytest


@contextmanager
def raises_status(status: int) -> Iterator[None]:
    """Like `pytest.raises`, and closes the response: Python warns of one that is left open."""
    with pytest.raises(HTTPError) as raised:
        yield
    with raised.value as response:
        assert response.code == status
