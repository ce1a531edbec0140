"""Reports what the leading beat does, for its row in SCHEDULES. All entries of an application share that row."""

from contextlib import suppress
from typing import Final

from raftkv import Client, Election, Error
from raftkv.client.internal import async_twin, beat_recorder, run_on_store

_PRECISION_S: Final = 2
"""Celery's estimate of a due time varies a little. A smaller change is not worth a write."""


class Report:
    """The report of one leadership. No method raises an `Error`."""

    def __init__(self, client: Client, name: str, timezone: str, election: Election) -> None:
        self._client = client
        self._recorder = beat_recorder(client, name.encode(), timezone)
        self._next_due: int | None = None
        self._failed: set[str] = set()
        """The entries whose last attempt has failed."""
        with suppress(Error):
            run_on_store(client, lambda _: self._recorder.take_over(async_twin(election)))

    def expect(self, time: float) -> None:
        """Report when the next entry is due, in seconds since the epoch; 0 if there are no entries."""
        if self._next_due is None or abs(time - self._next_due) >= _PRECISION_S:
            self._next_due = round(time)
            self._recorder.expect(self._next_due)

    def note_due(self, now: float) -> None:
        """Report that an entry is due, so that the row becomes overdue if it is not sent."""
        self.expect(min(self._next_due or now, now))

    def note_sent(self, entry: str) -> None:
        """Report a success, unless it would hide the failure of another entry."""
        self._failed.discard(entry)
        if not self._failed:
            self._recorder.finish(None, task=entry)

    def note_failure(self, entry: str, failure: BaseException) -> None:
        self._failed.add(entry)
        self._recorder.finish(failure, task=entry)

    def flush(self) -> None:
        with suppress(Error):
            run_on_store(self._client, lambda _: self._recorder.flush())

    def close(self) -> None:
        self._recorder.close()
