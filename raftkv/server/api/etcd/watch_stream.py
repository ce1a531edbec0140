"""The service Watch: handles one stream of a client, which may have any number of watches."""

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

from google.protobuf.message import DecodeError

from raftkv.common.protocol import errors
from raftkv.common.protocol.revisions import from_etcd, to_etcd
from raftkv.common.rpc.call import AnyCall, fail_call, send_all
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.frames import EARLY_BYTES
from raftkv.common.rpc.messages import HEAD_BYTES
from raftkv.compiling import mypyc_attr
from raftkv.core.state.etcd.ranges import NO_END
from raftkv.server.services.failures import MALFORMED
from raftkv.server.services.observation.clients import ClientRecord
from raftkv.server.services.watches.hub import EventHub
from raftkv.server.services.watches.watchers import KeyWatcher
from raftkv.wire.etcd.rpc_pb2 import ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse

_MAX_UNSENT: Final = 128
"""If this many flushes are unsent because the client does not read, it gets no further events for now."""
_MAX_UNSENT_BYTES: Final = 4 << 20
_MAX_ENDED: Final = 10_000
_FAILED: Final = -1
"""The watch id in a response about a watch that could not be created, or about the whole stream."""
_DUPLICATE: Final = "mvcc: duplicate watch ID provided on the WatchStream"
_EMPTY_RANGE: Final = "mvcc: watcher range is empty"


@mypyc_attr(allow_interpreted_subclasses=True)
class WatchStream:
    """Any thread may call `received`, `closed`, `over`, `is_full` and `_sent`. Only the hub's thread calls the other
    methods."""

    def __init__(
        self,
        hub: EventHub,
        header: Callable[[int], ResponseHeader],
        call: AnyCall,
        record: ClientRecord | None = None,
        request_type: type[WatchRequest] = WatchRequest,
    ) -> None:
        """`record` is the client's record, in which the bytes of the responses are counted. `request_type` may be
        the result of `decoding.limited`."""
        self._decode = request_type.FromString
        self._record = record
        self._hub = hub
        self._header = header
        self._call = call
        self._watchers: dict[int, KeyWatcher] = {}
        self._ended: dict[int, None] = {}
        """The ids of the latest watches that the server has ended. The client may still cancel them."""
        self._next_id = 0
        self._is_over = False
        self._waiting: deque[bytes] = deque()
        """Requests whose responses do not fit the budget yet."""
        self._collected: list[bytes] = []
        self._collected_bytes = 0
        self._limit = hub.limit
        self._account = call.account
        self._user = ""
        self._lock = hub.limit.lock  # guards the next three
        self._max_unsent = _MAX_UNSENT
        """The most flushes that may be unsent. The limit is 1 if all streams together had too many unsent bytes at the
        last flush."""
        self._unsent = 0
        self._unsent_bytes = 0

    def received(self, data: bytes) -> None:
        # The flow-control window grows again only when the request is processed. So a client that reads no responses
        # can soon send no more requests.
        self._call.hold(len(data) + HEAD_BYTES)
        self._hub.run_soon(partial(self._take, data))

    def closed(self) -> None:
        """Do nothing, so that the watches go on. A client may end its side of the stream once it has created its
        watches."""

    def over(self) -> None:
        """The call has ended."""
        self._hub.run_soon(self._remove_all)

    def _remove_all(self) -> None:
        # Release the unsent bytes now, since `_sent` may never be called for them.
        with self._lock:
            self._limit.unsent_bytes -= 0 if self._is_over else self._unsent_bytes
            self._is_over = True
        self._waiting.clear()
        for watcher in self._watchers.values():
            self._hub.remove(watcher)
            self._limit.release(watcher.start, watcher.end, self._account, watcher.user)
        self._watchers.clear()

    # ---- sending -----------------------------------------------------------------------------------------------------

    @property
    def is_full(self) -> bool:
        return not self._has_capacity()

    def _has_capacity(self) -> bool:
        return self._unsent < self._max_unsent and self._unsent_bytes < _MAX_UNSENT_BYTES

    def send(self, response: bytes) -> None:
        self._collected.append(response)
        self._collected_bytes += len(response)
        if self._collected_bytes >= EARLY_BYTES:
            self.flush()

    def flush(self) -> None:
        """Send the collected responses together: a stream may have hundreds of watches of the same keys, and a system
        call for each would take most of the time."""
        if not self._collected:
            return
        responses, size = self._collected, self._collected_bytes
        self._collected, self._collected_bytes = [], 0
        if self._record is not None:
            self._record.response_bytes += size
        with self._lock:
            self._unsent += 1
            self._unsent_bytes += size
            self._limit.unsent_bytes += 0 if self._is_over else size
            self._max_unsent = _MAX_UNSENT if self._limit.unsent_bytes < self._limit.max_unsent_bytes else 1
        send_all(self._call, responses, partial(self._sent, size))

    def _sent(self, size: int) -> None:
        with self._lock:
            had_capacity = self._has_capacity()
            self._unsent -= 1
            self._unsent_bytes -= size
            self._limit.unsent_bytes -= 0 if self._is_over else size
            is_due = self._has_capacity() and not had_capacity
        if is_due:
            self._hub.run_soon(self._go_on)  # after this task, the hub also sends the events that have waited

    def _respond(self, response: WatchResponse) -> None:
        response.header.CopyFrom(self._header(self._hub.revision))
        self.send(response.SerializeToString())
        self.flush()

    # ---- requests ----------------------------------------------------------------------------------------------------

    def _take(self, data: bytes) -> None:
        # `received` must not append the request itself. Otherwise a `_go_on` that was queued earlier could create the
        # watch before the hub has processed all changes that precede the request, and the watch would report them.
        self._waiting.append(data)
        self._go_on()

    def _go_on(self) -> None:
        """Process the waiting requests as far as there is capacity for their responses."""
        while self._waiting and self._has_capacity():
            data = self._waiting.popleft()
            self._call.release(len(data) + HEAD_BYTES)
            try:
                self._handle(self._decode(data))
            except DecodeError:
                fail_call(self._call, MALFORMED)
            except RpcError as too_large:  # the stream's other watches go on
                self._refuse(too_large.details)

    def _handle(self, request: WatchRequest) -> None:
        if self._is_over:
            return
        if request.HasField("create_request"):
            self._create(request.create_request)
        elif request.HasField("cancel_request"):
            self._cancel(request.cancel_request.watch_id)
        elif request.HasField("progress_request"):
            watchers = self._watchers.values()
            if watchers and all(self._hub.is_current(watcher) for watcher in watchers):
                self._respond(WatchResponse(watch_id=_FAILED))

    def _create(self, request: WatchCreateRequest) -> None:
        start = request.key or b"\0"
        if request.range_end and request.range_end != NO_END and request.range_end <= start:
            self._refuse(_EMPTY_RANGE)
        elif request.watch_id in self._watchers and request.watch_id:
            self._refuse(_DUPLICATE)
        elif request.start_revision < 0:
            self._refuse(errors.COMPACTED.details)
        elif refusal := self._limit.admit(start, request.range_end, self._account, self._user):
            self._refuse(refusal)
        else:
            self._begin(request, start)

    def _refuse(self, reason: str) -> None:
        """Respond that a watch can't be created."""
        self._respond(WatchResponse(watch_id=_FAILED, created=True, canceled=True, cancel_reason=reason))

    def _begin(self, request: WatchCreateRequest, start: bytes) -> None:
        id = request.watch_id or self._choose_id()
        self._respond(WatchResponse(watch_id=id, created=True))
        watcher = KeyWatcher(
            self,
            id,
            start,
            request.range_end,
            next_revision=from_etcd(request.start_revision) if request.start_revision else self._hub.revision + 1,
            with_previous=request.prev_kv,
            no_puts=WatchCreateRequest.NOPUT in request.filters,
            no_deletions=WatchCreateRequest.NODELETE in request.filters,
            in_fragments=request.fragment,
            notifies=request.progress_notify,
            user=self._user,
        )
        self._watchers[id] = watcher
        self._hub.add(watcher)

    def _choose_id(self) -> int:
        while self._next_id in self._watchers:
            self._next_id += 1
        id, self._next_id = self._next_id, self._next_id + 1
        return id

    def _cancel(self, id: int) -> None:
        watcher = self._watchers.pop(id, None)
        if watcher is not None:
            self._hub.remove(watcher)
            self._limit.release(watcher.start, watcher.end, self._account, watcher.user)
        elif id not in self._ended:
            return
        self._ended.pop(id, None)
        self._respond(WatchResponse(watch_id=id, canceled=True))

    def _note_end(self, watcher: KeyWatcher) -> None:
        del self._watchers[watcher.id]
        self._limit.release(watcher.start, watcher.end, self._account, watcher.user)
        self._ended[watcher.id] = None
        if len(self._ended) > _MAX_ENDED:
            del self._ended[next(iter(self._ended))]

    def end_watch(self, watcher: KeyWatcher, reason: str) -> None:
        self._note_end(watcher)
        self._hub.remove(watcher)
        self._respond(WatchResponse(watch_id=watcher.id, canceled=True, cancel_reason=reason))

    def compacted(self, watcher: KeyWatcher, revision: int) -> None:
        """Tell the client that a watch has ended, because the history that it needs was compacted. `revision` is the
        oldest readable one, in the state machine's numbering: one lower than in etcd's API."""
        self._note_end(watcher)
        self._respond(WatchResponse(watch_id=watcher.id, canceled=True, compact_revision=to_etcd(revision)))
