"""Notices that the leader for which a beat stands by does not send this beat's entries.

That happens if two applications share a cluster and a `key_prefix`, since their beats then hold one election. A
candidate's value names its application, and a beat exits if the leader's has another name. But an application may lack
a name, and two may have the same. So a standby also compares the default queues, and checks that the leader records the
runs of its entries. It only warns of these differences, since a deployment causes them too.
"""

import socket
from time import monotonic
from typing import Any, Final

from raftkv.contrib.celery.beat_runs import LastRun, RunStore, as_datetime, microseconds
from raftkv.contrib.common import LOG

_NEGLECT_S: Final = 60.0
"""How long an entry may be due or unrecorded before the standby warns. A deployment that adds one takes a while."""
_SEPARATOR: Final = b" for "
_BEFORE_QUEUE: Final = b" with the queue "
_UNNAMED: Final = b"the application None"
_SCRIPT: Final = b"the application '__main__'"
"""Any application has this name if it is named after its module, and that module is run as a script."""
_SHOWN_BYTES: Final = 200
_DEFAULT_ENTRY: Final = "celery.backend_cleanup"
"""Celery adds this entry to all applications, so its record may come from any of them."""


class OtherApplication(Exception):
    """The leader belongs to another application, so this beat would never send its tasks."""


class Standby:
    def __init__(self, app: Any, key_prefix: str) -> None:
        self._advice = f"give each its own key_prefix in broker_transport_options; this one has {key_prefix!r}"
        self._name = f"the application {app.main!a}".encode()
        self._application = self._name + _BEFORE_QUEUE + ascii(app.conf.task_default_queue).encode()
        self.candidate = socket.gethostname().encode(errors="replace") + _SEPARATOR + self._application
        """The value with which this process campaigns."""
        self._pending_since: dict[tuple[str, LastRun | None], float] = {}
        """When each entry was first found due or unrecorded, with that last run."""
        self._has_warned = False

    def reset(self) -> None:
        self._pending_since = {}
        self._has_warned = False

    def check(self, leader: bytes | None, entries: list[Any], runs: RunStore) -> None:
        """Raise OtherApplication if the leader, which has this value, names another application. Warn once if it only
        seems to belong to another one."""
        if leader is None:
            return
        shown = leader[:_SHOWN_BYTES].decode(errors="replace")
        application = leader.partition(_SEPARATOR)[2]
        if self._name != _SCRIPT and application.partition(_BEFORE_QUEUE)[0] not in (
            b"",
            _UNNAMED,
            _SCRIPT,
            self._name,
        ):
            raise OtherApplication(
                f"this beat exits, since it is for {self._name.decode()}, and {shown!r} leads. If several applications "
                f"share the cluster, {self._advice}"
            )
        if application not in (b"", self._application):
            problem = f"this one is for {self._application.decode()}"
        elif name := self._find_neglected([each for each in entries if each.name != _DEFAULT_ENTRY], runs):
            problem = f"the leader does not send the entry {name!r}"
        else:
            self._has_warned = False
            return
        if not self._has_warned:
            text = (
                "raftkv: this beat sends nothing while %r leads, and %s. If several applications share the cluster, %s"
            )
            LOG.warning(text, shown, problem, self._advice)
        self._has_warned = True

    def _find_neglected(self, entries: list[Any], runs: RunStore) -> str | None:
        found = runs.read([entry.name for entry in entries])
        earlier = self._pending_since
        now = monotonic()
        pending = [(entry.name, run) for entry, run in zip(entries, found, strict=True) if _is_pending(entry, run)]
        self._pending_since = {each: earlier.get(each, now) for each in pending}
        # A leader records all its entries as soon as it is elected, so one that has recorded none gets no more time.
        timeout = _NEGLECT_S if any(found) else 0
        return next((each[0] for each in pending if each in earlier and now - earlier[each] >= timeout), None)


def _is_pending(entry: Any, run: LastRun | None) -> bool:
    if run is None:
        return True
    now = entry.default_now()
    if run.is_ahead(microseconds(now)):
        return False
    try:
        return bool(entry.schedule.is_due(as_datetime(run.time, now.tzinfo))[0])
    except Exception:  # a faulty schedule must not end a standby; Celery reports it in the leader
        return False
