"""The server's side of a call, without a connection."""

import threading
from types import SimpleNamespace
from unittest.mock import MagicMock, Mock

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.call import Call
from tests.support.compiled import plain_only

pytestmark = plain_only  # the calls get other objects in the place of a connection


def test_response_after_the_end_does_not_change_the_status_that_the_metrics_count():
    def end(stream, block, sent):
        stream.is_ending = True

    http2 = SimpleNamespace(end=end, send=lambda *_: None)
    call = Call(SimpleNamespace(lock=threading.RLock(), stream_window=1000, http2=http2, push=lambda may_wait: None), 1)
    call.finish(StatusCode.DEADLINE_EXCEEDED, "too late")
    call.respond(b"after all")
    call.finish()
    assert call.code is StatusCode.DEADLINE_EXCEEDED


def test_call_on_a_blocked_connection_ends_with_it_even_if_the_socket_has_space_again_meanwhile():
    """Such a call is not reset, so its client would otherwise wait until its deadline."""
    connection = Mock(lock=MagicMock(), stream_window=1000)
    connection.out.is_blocked = True
    connection.lock.__exit__.side_effect = lambda *_: setattr(connection.out, "is_blocked", False)
    Call(connection, 1).cancel()
    assert connection.http2.reset.called or connection.break_off.called
