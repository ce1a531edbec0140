"""Checks that the applications' schedules run, and describes their runs for DOCTOR and SCHEDULES."""

__lazy_modules__ = ["raftkv.client.coordination.schedules.schedule_status"]

from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Final

from raftkv.client.coordination.schedules.schedule_status import ScheduleRun, ScheduleStatus
from raftkv.client.errors import Error
from raftkv.common.protocol.client_identity import as_text
from raftkv.common.protocol.json_fields import MAX_EXCEPTION_MESSAGE_BYTES, mark_cut
from raftkv.common.protocol.key_ranges import quoted_with_ending
from raftkv.common.protocol.lock_keys import SCHEDULE_RECORD
from raftkv.common.protocol.schedule_records import FAILED, LOST, MISSED, OVERDUE
from raftkv.tools.doctor.remedies import with_command
from raftkv.tools.doctor.report import Finding, first_few
from raftkv.tools.doctor.view import ExaminedCluster

_FORGET: Final = "If the schedule is retired, delete its record"


def check_schedules(view: ExaminedCluster) -> Iterator[Finding]:
    if view.client is not None and view.leader is not None:
        with suppress(Error):  # other checks report a cluster that does not serve, or whose members' releases differ
            schedules = view.client.schedules()
            yield from first_few(_failed(view, schedules))
            yield from first_few(_overdue(view, schedules))


def show_time(time: datetime) -> str:
    return f"{time:%Y-%m-%d %H:%M:%S} UTC"


def show_run(run: ScheduleRun) -> str:
    """Describe a run, as the rest of a sentence that begins with "the last run". It may have control characters."""
    if run.exception == MISSED:
        return f"was due at {show_time(run.began)}, and was {MISSED}"
    place = f"at {show_time(run.began)} on {run.process}"
    if run.outcome == LOST:
        text = f"began {place}, and was lost"
    elif run.task:
        text = f"sent {run.task} {place}" if run.outcome != FAILED else f"failed to send {run.task} {place}"
    else:
        text = f"began {place}, and {run.outcome} after {run.duration or 0:.1f} s"
    return ": ".join(filter(None, (text, run.exception, mark_cut(run.message, MAX_EXCEPTION_MESSAGE_BYTES))))


def _failed(view: ExaminedCluster, schedules: Sequence[ScheduleStatus]) -> Iterator[Finding]:
    for schedule in schedules:
        if (run := schedule.last_run) is None or run.outcome not in (FAILED, LOST):
            continue
        if run.outcome == LOST:
            cause = "That process died, or lost the schedule's lock, so the run may be incomplete."
        elif run.exception == MISSED:
            cause = "No process ran the schedule then, or it could not reach the cluster. The run is not made up."
        else:
            cause = "That process's log has the details."
        advice = f"{cause} This notice ends when a run succeeds."
        if schedule.process is None:
            advice = _with_forgetting(view, f"{advice} No process runs the schedule now.", schedule)
        outcome = as_text(show_run(run).encode(), 2 * MAX_EXCEPTION_MESSAGE_BYTES)
        problem = f"the last run of the schedule {quoted_with_ending(schedule.name)} {outcome}"
        yield Finding.of("schedule_failed", problem, advice)


def _overdue(view: ExaminedCluster, schedules: Sequence[ScheduleStatus]) -> Iterator[Finding]:
    for schedule in schedules:
        if schedule.state != OVERDUE or schedule.next_due is None:
            continue
        problem = f"the schedule {quoted_with_ending(schedule.name)} is overdue since {show_time(schedule.next_due)}"
        process = schedule.process or "an unknown process"
        if schedule.process is None:
            problem += ", and no process runs it"
            advice = _with_forgetting(view, "Start the program that runs it.", schedule)
        elif schedule.running_since is not None:
            problem += f": the run that began at {show_time(schedule.running_since)} on {process} has not ended"
            advice = "Stop that process if it hangs. If the runs take that long, choose a longer interval."
        else:
            problem += f", although {process} holds its lock"
            advice = "Read the log of that process, and check its machine's clock. Stop the process if it hangs."
        yield Finding.of("schedule_overdue", problem, advice)


def _with_forgetting(view: ExaminedCluster, advice: str, schedule: ScheduleStatus) -> str:
    return with_command(f"{advice} {_FORGET}", view.client, "del", schedule.name + SCHEDULE_RECORD)
