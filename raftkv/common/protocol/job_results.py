"""Encodes the kept result of a finished job, which is the value of `<name>/.taken/.jobs/done/<id>` (queue_keys.py)."""

import re
from typing import Final, NamedTuple

NO_VALUE: Final = b"none"
"""The outcome of a job that was acknowledged without a value."""
VALUE: Final = b"value "
"""The prefix of an outcome that holds the handler's result, encoded with the queue's codec."""
ERROR: Final = b"error "
"""The prefix of an outcome that says why the worker could not keep the result."""
FULL: Final = b"full"
"""The outcome that is stored if the store or a quota had no space for the real one."""

_RESULT_VALUE: Final = re.compile(rb"done ([0-9]{1,19}) (?=none\Z|full\Z|value |error )")


class KeptResult(NamedTuple):
    attempts: int
    outcome: bytes

    def encode(self) -> bytes:
        return b"done %d %s" % (self.attempts, self.outcome)


def decode_result(value: bytes) -> KeptResult | None:
    """Return None if the value does not have the form of a result."""
    found = _RESULT_VALUE.match(value)
    return KeptResult(int(found[1]), value[found.end() :]) if found else None
