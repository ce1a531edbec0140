"""gRPC's health checks."""

from typing import cast

import pytest

from raftkv.common.rpc import messages
from raftkv.common.rpc.loop import Loop
from raftkv.common.rpc.methods import Methods
from raftkv.server.api.standard.health import register_health
from tests.support.bare_rpc import message, payloads, serving

WATCH = "/grpc.health.v1.Health/Watch"


def test_watch_responds_only_to_the_first_request() -> None:
    """Otherwise a client that does not read its responses could fill the node's memory."""
    methods, loop = Methods(lambda bug: pytest.fail(str(bug))), cast(Loop, None)
    register_health(methods, loop)
    method = methods.find(WATCH)
    assert method is not None
    with serving() as rpc, rpc.connect() as client:
        rpc.methods["Watch"] = method.begin
        client.begin(1, WATCH)
        client.say(message(1, b"") * 3)
        assert payloads(client.hear_now(), 1) == messages.head(2) + b"\x08\x01"
