"""Encodes the mark of a started job, which must not be redelivered automatically.

The mark is the value of the worker's hold, `<name>/.taken/<id>`. If the hold ends without an acknowledgement, the state
machine sets the job aside, and writes the record of its failure from the mark. So these formats are part of the state
machine, from version 12 on.
"""

import json
import re
from typing import Final, NamedTuple

from raftkv.common.protocol.queue_keys import TAKEN, split_key

_STARTED_VALUE: Final = re.compile(rb"started (-?[0-9]{1,19}) (.*)", re.DOTALL)
_REASON: Final = "it had started at that time, and then its worker stopped or lost its lease"


class StartedMark(NamedTuple):
    time: int
    """When the job has started, in seconds since 1970 by the worker's clock."""
    process: bytes
    """The worker's host and process id."""

    def encode(self) -> bytes:
        return b"started %d %s" % (self.time, self.process)

    def failure_record(self, revision: int, attempts: int) -> bytes:
        """Return the record for the failed job whose key was created at `revision`, in etcd's numbering."""
        fields = {
            "revision": revision,
            "time": self.time,
            "process": self.process.decode(errors="replace"),
            "attempts": attempts,
            "exception": "",
            "message": _REASON,
        }
        return json.dumps(fields).encode()


def decode_mark(value: bytes) -> StartedMark | None:
    found = _STARTED_VALUE.fullmatch(value)
    return StartedMark(int(found[1]), found[2]) if found else None


def is_started_hold(key: bytes, value: bytes) -> bool:
    return split_key(key)[1] == TAKEN and decode_mark(value) is not None
