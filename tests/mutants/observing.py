"""Mutants of what shows a cluster at work: the page, its data, and the command TOP."""

from __future__ import annotations

from tests.mutants.mutant import Mutant, Patch

_RECORDER = "view/recorder.py"
_OBSERVER = "view/observer.py"


def _mutant(name: str, module: str, place: str, old: str, new: str, test: str) -> Mutant:
    return Mutant(name, (Patch(module, place, old, new),), (test,))


OBSERVING = [
    _mutant(
        "a member counts messages for ever after the page was opened once",
        *(_RECORDER, "Recorder._count", "self._replica.raft.now > self._watched_until", "False"),
        "tests/view/test_recorder.py",
    ),
    _mutant(
        "repeated events push older ones out of a member's list",
        *(_RECORDER, "Recorder.note", "events.pop()", "pass", "tests/view/test_recorder.py"),
    ),
    _mutant(
        "the members are asked for ever after the page was opened once",
        *(_OBSERVER, "Observer._observe", "now > self._wanted_until or self._closed.is_set()", "self._closed.is_set()"),
        "tests/view/test_observer.py",
    ),
    _mutant(
        "a silent member is shown with its last state",
        *(_OBSERVER, "Observer._observe", "self._give_up(now - TIMEOUT_S)", "pass", "tests/view/test_observer.py"),
    ),
    _mutant(
        "events are sorted by the members' clocks although these differ",
        *(_OBSERVER, "Observer._add_events", "time_ + known.offset", "time_", "tests/view/test_observer.py"),
    ),
    _mutant(
        "the page shows the cluster's data without a login",
        *("services/http/observation.py", "Observation._admit", "if self._callers.state.auth.enabled:"),
        *("if False:", "tests/services/http/test_observation.py::test_data_need_a_user_and_tls_where_clients_do"),
    ),
    _mutant(
        "control characters in other members' texts reach the terminal",
        *("cli/top/picture.py", "_clean", "letter if letter.isprintable() else", "letter if True else"),
        "tests/cli/top/test_picture.py",
    ),
]
