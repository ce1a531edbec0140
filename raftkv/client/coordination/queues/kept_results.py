"""Builds the acknowledgement that keeps a job's result (`keep`).

Keeping a result must never make a finished job run again. So a value that can't be encoded, or that the leader refuses,
is replaced by the reason. The state machine does the same for a value that it has no space for.
"""

from typing import Any, Final

from raftkv.client.errors import NOT_DONE, Error, NotApplied
from raftkv.client.keys.codecs import Codec
from raftkv.client.store import StoreCall
from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.job_results import ERROR, VALUE
from raftkv.common.protocol.json_fields import bounded
from raftkv.common.protocol.versions import RESULTS_VERSION

NOT_ENCODED: Final = ERROR + b"the worker was interrupted while it encoded the result"
_MAX_REASON_BYTES: Final = 300

type Ack = ops.AckJob | ops.FinishJob


class KeepingTake(StoreCall):
    """A take request from a worker with `keep`.
    A cluster that cannot keep results refuses it, before any job has run."""

    needed_version = RESULTS_VERSION


def outcome_of(codec: Codec[Any], result: object) -> bytes:
    """Encode what a handler has returned."""
    try:
        return VALUE + codec.encode(result)
    except Error as error:
        return _outcome_of_error(error)


def after_refusal(ack: Ack, error: Error) -> Ack | None:
    """Return the acknowledgement to send instead of one that has failed, or None if the result is not the cause."""
    # PERMISSION_DENIED: a user whose writes would evict the keys of others may still delete a job.
    is_refused = isinstance(error, NotApplied) and error.code in ("INVALID_ARGUMENT", "PERMISSION_DENIED")
    if isinstance(ack, ops.AckJob) or not is_refused:
        return None
    if ack.outcome.startswith(VALUE):
        return ack._replace(outcome=_outcome_of_error(error))
    return ops.AckJob(ack.name, ack.lease, ack.revision, ack.id)


def _outcome_of_error(error: Error) -> bytes:
    return ERROR + bounded(str(error).removesuffix(f"; {NOT_DONE}"), _MAX_REASON_BYTES).encode()
