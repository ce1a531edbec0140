"""Mutants of the client's session: its writes are applied once and in order, and their outcomes are true."""

from tests.harness.mutants.mutant import Mutant, Patch

_MODULES = {"CallQueues": "call_queues", "StreamState": "stream_state"}


def _mutant(name: str, place: str, old: str, new: str) -> Mutant:
    module = _MODULES.get(place.partition(".")[0], "session")
    patch = Patch(f"client/pipeline/{module}.py", place, old, new)
    return Mutant(name, (patch,), ("tests/modules/client/pipeline/test_session.py",))


SESSION = [
    _mutant(
        "a client gives a write that it repeats a new number",
        *("ClientSession._take", "if is_write and not call.sequence:", "if is_write:"),
    ),
    _mutant(
        "a client counts a write as completed that is still in flight",
        *("ClientSession._next_writes", "if call.outcome is PENDING), first)", "if False), first)"),
    ),
    _mutant(
        "a client sends a write that its caller has cancelled",
        *("ClientSession._take", "if self._claim(call):", "if call.claim() or True:"),
    ),
    _mutant(
        "a client sends new writes before those that it repeats",
        *(
            "CallQueues._retry",
            "queue.extendleft(sorted(calls + self._moving, key=lambda call: call.order, reverse=True))",
        ),
        "queue.extend(self._moving + calls)",
    ),
    _mutant(
        "a client repeats the writes of two requests in the wrong order",
        *("CallQueues._retry", "call.order < last", "False"),
    ),
    _mutant(
        "a later write overtakes one that was abandoned",
        *("CallQueues.fail", "self._abandoned.add(call.sequence)", "pass"),
    ),
    _mutant(
        "a repeated write overtakes one that was abandoned",
        *("ClientSession._take", "(call.sequence or self._next_sequence) >= end"),
        "(not call.sequence and self._next_sequence >= end)",
    ),
    _mutant(
        "a write overtakes one that the session's limit may have refused",
        *("ClientSession._next_writes", "or request.span > stream.max_accepted_span", ""),
    ),
    _mutant(
        "a write is repeated after a change of rights and overwrites later ones",
        *("ClientSession._on_writes", "if is_overtaken:", "if False:"),
    ),
    _mutant(
        "a write of etcd's API is sent before all members can apply it",
        *("ClientSession._take", "if is_unsupported or", "if"),
    ),
    _mutant(
        "a client sends more writes on a stream on which one was refused",
        *("ClientSession._on_error", "stream.is_draining = True\nstill_leads =", "still_leads ="),
    ),
    _mutant(
        "a client continues its stream after a member had no memory for a write",
        *("ClientSession._on_error", "and request.kind != WRITE", ""),
    ),
    _mutant(
        "a write that an expired session leaves in doubt is sent in the next one",
        *("ClientSession._begin", "if call.in_doubt:", "if False:"),
    ),
    _mutant(
        "a write keeps its number in a new session",
        *("ClientSession._begin", "call.sequence = 0", "pass"),
    ),
    _mutant(
        "a client reports a write as not applied after its connection broke",
        *("ClientSession.disconnect", "if was_refused and stream.responded_at == inf:", "if True:"),
    ),
    _mutant(
        "a client believes a refusal from a stream that has already given responses",
        *("ClientSession.disconnect", "and stream.responded_at == inf", ""),
    ),
    _mutant(
        "a client leaves writes in doubt although their stream was refused",
        *("ClientSession.disconnect", "if was_refused and stream.responded_at == inf:", "if False:"),
    ),
    _mutant(
        "a client reports a write as not applied although only the last attempt was refused",
        *("_had_no_effect", "call.in_doubt -= 1", "call.in_doubt = 0"),
    ),
    _mutant(
        "a client takes any error of the leader for a refusal",
        *("ClientSession._on_error", "if code in NO_EFFECT or", "if True or"),
    ),
    _mutant(
        "a client gives the number of a lone write to the next one too",
        *("ClientSession.begin_exchange", "self._next_sequence = sequence + 1", "pass"),
    ),
    _mutant(
        "a client sends a lone write that its caller has cancelled",
        *("ClientSession.begin_exchange", "not call.claim()", "False"),
    ),
    _mutant(
        "a client gives a lone write that it repeats a new number",
        *("ClientSession.adopt_exchange", "call.sequence = sequence", "call.sequence = 0"),
    ),
    _mutant(
        "a client reports a lone write without a response as not applied",
        *("ClientSession.adopt_exchange", "call.in_doubt = 1", "call.in_doubt = 0"),
    ),
    _mutant(
        "a client keeps a session that has outlived its connection",
        *("ClientSession._next_writes", "self.id != stream.session_id and", "False and"),
    ),
    _mutant(
        "a lone write uses a session that has outlived its connection",
        *("ClientSession.begin_exchange", "0 < self.id == stream.session_id", "self.id"),
    ),
    _mutant(
        "new writes join those in doubt in a session that a copy may use",
        *("ClientSession._next_writes", "end = min(end, self._next_sequence)", "pass"),
    ),
    _mutant(
        "a client gives up a session while a write is in doubt",
        *("ClientSession._next_writes", "in_flight or self._has_write_in_doubt()", "in_flight"),
    ),
    _mutant(
        "a write does not wait until the former session is closed",
        *("ClientSession._next_writes", "if self._closing or not self.id:", "if not self.id:"),
    ),
    _mutant(
        "a client overlooks a pause that only the wall clock shows",
        *("StreamState.note_use", "or abs(wall - self.used_wall) > HEALTH_CHECK_INTERVAL_S", ""),
    ),
    _mutant(
        "a response from before a pause confirms the connection",
        *("ClientSession.receive", "if reply.id >= stream.confirming_id:", "if True:"),
    ),
]
