"""Builds the acknowledgement that keeps a job's result (`keep`).

Keeping a result must never make a finished job run again. So a value that can't be encoded, or that the leader refuses,
is replaced by the reason. The state machine does the same for a value that it has no space for.
"""

from typing import Any, Final

from raftkv.client.errors import NOT_DONE, Error, NotApplied
from raftkv.client.keys.codecs import Codec
from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.job_results import ERROR, NO_VALUE, VALUE
from raftkv.common.protocol.json_fields import bounded

_MAX_REASON_BYTES: Final = 300

type Ack = ops.AckJob | ops.FinishJob


def outcome_of(codec: Codec[Any], result: object) -> bytes:
    """Encode what a handler has returned."""
    if result is None:
        return NO_VALUE
    try:
        return VALUE + codec.encode(result)
    except Error as error:
        return _outcome_of_error(error)


def with_result(ack: ops.AckJob, keep: int, outcome: bytes) -> ops.FinishJob:
    return ops.FinishJob(ack.name, outcome, ack.lease, ack.revision, keep, ack.id)


def after_refusal(ack: Ack, error: Error) -> Ack | None:
    """Return the acknowledgement to send instead of one that has failed. Returns None if its result is not to blame."""
    if isinstance(ack, ops.AckJob) or not isinstance(error, NotApplied):
        return None
    if error.code == "INVALID_ARGUMENT" and ack.outcome.startswith(VALUE):
        return ack._replace(outcome=_outcome_of_error(error))
    if error.code in ("INVALID_ARGUMENT", "PERMISSION_DENIED"):  # a user who may not write there may still delete
        return ops.AckJob(ack.name, ack.lease, ack.revision, ack.id)
    return None


def _outcome_of_error(error: Error) -> bytes:
    return ERROR + bounded(str(error).removesuffix(f"; {NOT_DONE}"), _MAX_REASON_BYTES).encode()
