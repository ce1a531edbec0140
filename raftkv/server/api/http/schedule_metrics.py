"""The metrics of schedules. Only the leader has them, since a follower's copy of the records may be outdated."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from functools import partial

from raftkv.common.protocol.lock_keys import bounds
from raftkv.common.protocol.schedule_records import FAILED, LOST, MISSED, STATES
from raftkv.core.state.auth.rights import KeyRange
from raftkv.server.api.http.exposition import Metric, labels, metric
from raftkv.server.api.http.queue_metrics import OTHERS
from raftkv.server.services.observation.schedules import read_page
from raftkv.server.services.server import Server
from raftkv.wire import raft_pb2 as wire


def read_schedules(server: Server) -> Iterator[wire.Schedule]:
    """Read the schedules at the leader. Takes the replica's lock for one page at a time, so that other work can run in
    between.
    """
    request = wire.SchedulesRequest()
    while server.host.status().serving:
        page = server.read_locally(partial(read_page, request=request, may_read=lambda *_: True))
        if page is None:
            return
        yield from page.schedules
        if not page.next:
            return
        request = wire.SchedulesRequest(start=page.next)


def of_schedules(schedules: Iterable[wire.Schedule], named: int) -> list[Metric]:
    """Return the metrics of the schedules. `named` schedules get labels of their own, first those that have failed or
    are overdue. All others share one label, so that alerts miss no schedule."""
    ranked = sorted(schedules, key=lambda each: not (_has_failed(each) or each.overdue))
    states = Counter(each.state for each in ranked)
    failed = defaultdict[str, float](int)
    overdue = defaultdict[str, float](float)
    began: dict[str, float] = {}
    durations: dict[str, float] = {}
    next_due: dict[str, float] = {}
    key_ranges: dict[str, list[KeyRange]] = {}
    others = labels(schedule=OTHERS)
    for rank, each in enumerate(ranked):
        label = labels(schedule=each.name.decode(errors="backslashreplace")) if rank < named else others
        failed[label] += _has_failed(each)
        overdue[label] = max(overdue[label], each.overdue)
        if label == others:
            continue
        key_ranges.setdefault(label, []).append(bounds(each.name))
        if each.next_due:
            next_due[label] = each.next_due
        if each.HasField("last_run"):
            began[label] = each.last_run.began
            if each.last_run.outcome != LOST and each.last_run.exception != MISSED:
                durations[label] = each.last_run.duration
    return [
        metric(
            "raftkv_schedules", {labels(state=state): states[state] for state in STATES} if ranked else {}, key_ranges
        ),
        metric("raftkv_schedule_last_run_failed", failed, key_ranges),
        metric("raftkv_schedule_overdue_seconds", overdue, key_ranges),
        metric("raftkv_schedule_last_run_timestamp_seconds", began, key_ranges),
        metric("raftkv_schedule_last_run_duration_seconds", durations, key_ranges),
        metric("raftkv_schedule_next_due_timestamp_seconds", next_due, key_ranges),
    ]


def _has_failed(schedule: wire.Schedule) -> bool:
    return schedule.last_run.outcome in (FAILED, LOST)
