"""Sets the limits of a queue (`Queue.set_limits`). The state machine applies them when a job is taken."""

from raftkv.client.arguments import check_type
from raftkv.client.errors import NOT_DONE, NotApplied, WrongType, WrongValue
from raftkv.client.store import RemoteStore
from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.celery_jobs import application_prefixes
from raftkv.common.protocol.key_ranges import prefix_range, quoted
from raftkv.common.protocol.operations import encode_arguments
from raftkv.common.protocol.queue_keys import MAX_PER_SECOND, MAX_RUNNING, MIN_PER_SECOND, Limits
from raftkv.common.protocol.spared_keys import CELERY_PREFIX
from raftkv.wire.etcd import rpc_pb2 as rpc


def checked_limits(running: int | None, per_second: float | None) -> Limits:
    if running is not None:
        check_type("running", running, int)
        if not 1 <= running <= MAX_RUNNING:
            raise WrongValue(f"running must be from 1 to {MAX_RUNNING}, not {running}{_advice(running)}; {NOT_DONE}")
    if per_second is not None:
        if isinstance(per_second, bool) or not isinstance(per_second, int | float):
            raise WrongType(f"per_second must be a number, not {type(per_second).__name__}")
        if not MIN_PER_SECOND <= per_second <= MAX_PER_SECOND:
            bounds = f"from {MIN_PER_SECOND:f} to {MAX_PER_SECOND:.0f}"
            raise WrongValue(f"per_second must be {bounds}, not {per_second}{_advice(per_second)}; {NOT_DONE}")
    return Limits(running, per_second)


def _advice(limit: float) -> str:
    return " (leave it out for no limit, or pause the queue to stop it)" if limit == 0 else ""


async def write_limits(store: RemoteStore, name: bytes, limits: Limits) -> None:
    if limits.running is not None and await _belongs_to_celery(store, name):
        raise WrongValue(
            f"the queue {quoted(name)} is Celery's, whose workers also hold the tasks that wait for a countdown: "
            f"instead of running, use per_second or the workers' --concurrency; {NOT_DONE}"
        )
    await store.apply(*encode_arguments(ops.SetQueueLimits(name, limits.encode())))


async def _belongs_to_celery(store: RemoteStore, name: bytes) -> bool:
    """Whether this is one of Celery's queues. Under a custom prefix, only the application's bindings show that
    (contrib/celery/bindings.py).
    """
    for prefix in application_prefixes(name):
        if prefix == CELERY_PREFIX:
            return True
        start, end = prefix_range(prefix + b"bindings/")
        try:
            if (await store.range(rpc.RangeRequest(key=start, range_end=end, limit=1, keys_only=True))).kvs:
                return True
        except NotApplied as error:
            if error.code != "PERMISSION_DENIED":  # if denied, it is not Celery's: Celery's users may read the bindings
                raise
    return False
