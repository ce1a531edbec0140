"""Nodes with users: alice may read and write below `a/`, bob has no rights, root has all. The names are the
passwords."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import grpc
from bcrypt import gensalt, hashpw
from google.protobuf.message import Message

from raftkv.common.protocol.operations import Status, encode_operations
from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.core.replica.inputs import Applied, Write
from raftkv.core.state.entries import proposal_of
from raftkv.server.config.node_config import NodeConfig
from raftkv.server.node.node import NodeRuntime
from raftkv.server.waiting import BlockingCaller
from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.etcd.auth_pb2 import Permission
from tests.support.nodes import Members
from tests.support.processes import wait_until
from tests.support.shared_memory import shared_memory

USERS = {"root": "root", "alice": "a", "bob": ""}
"""User -> its role."""
_CONFIG = NodeConfig(election_timeout=10.0, heartbeat_interval=0.05, peer_timeout=10.0)
"""The leader stays the leader, also on a busy machine."""
type Setting = tuple[RequestKind, Message, bytes]


def grant(role: str, key: bytes, end: bytes = b"", kind: int = 2) -> Setting:
    permission = Permission(permType=kind, key=key, range_end=end)  # type: ignore[arg-type]
    return RequestKind.ROLE_GRANT_PERMISSION, rpc.AuthRoleGrantPermissionRequest(name=role, perm=permission), b""


def revoke(role: str, key: bytes, end: bytes = b"") -> Setting:
    return (
        RequestKind.ROLE_REVOKE_PERMISSION,
        rpc.AuthRoleRevokePermissionRequest(role=role, key=key, range_end=end),
        b"",
    )


def set_password(user: str, password: bytes) -> Setting:
    return RequestKind.USER_CHANGE_PASSWORD, rpc.AuthUserChangePasswordRequest(name=user), password


ENABLE: Setting = (RequestKind.AUTH_ENABLE, rpc.AuthEnableRequest(), b"k" * 32)
DISABLE: Setting = (RequestKind.AUTH_DISABLE, rpc.AuthDisableRequest(), b"")


def change_users(leader: NodeRuntime, *settings: Setting) -> None:
    """Change users and roles without a check of the caller."""
    operations = [request_operation(*setting) for setting in settings]
    caller = BlockingCaller()
    leader.host.submit(Write(proposal_of(encode_operations(operations, 0, 0), leader.state.auth.revision), caller))
    outcome = caller.wait(10.0)
    assert isinstance(outcome, Applied), outcome
    assert {result.status for result in outcome.results} == {Status.DONE}, outcome


@contextmanager
def members_with_users(size: int = 1, transport: str = "builtin") -> Iterator[Members]:
    with TemporaryDirectory(dir=shared_memory()) as directory:
        members = Members(Path(directory), size, replace(_CONFIG, transport=transport))
        members.start()
        leader = members.elect(1) if size > 1 else members.leader()  # a single node is one at once
        wait_until(lambda: all(node.host.etcd_api_enabled for node in members.nodes.values()), "all serve etcd's API")
        settings: list[Setting] = [
            (RequestKind.ROLE_ADD, rpc.AuthRoleAddRequest(name="a"), b""),
            grant("a", b"a/", b"a0"),
        ]
        for user, role in USERS.items():
            settings.append(
                (RequestKind.USER_ADD, rpc.AuthUserAddRequest(name=user), hashpw(user.encode(), gensalt(4)))
            )
            if role:
                settings.append((RequestKind.USER_GRANT_ROLE, rpc.AuthUserGrantRoleRequest(user=user, role=role), b""))
        change_users(leader, *settings, ENABLE)
        wait_until(lambda: all(node.state.auth.enabled for node in members.nodes.values()), "all know the users")
        yield members
        members.close()


def token_of(members: Members, user: str) -> str:
    node = members.leader()
    return node.server.tokens.make(user, node.state.auth)


def outcome_of(channel: grpc.Channel, path: str, request: bytes, token: str = "") -> tuple[str, str, bytes]:
    """Call a method of any kind with one request: the status, its details, and the first response."""
    call: Any = channel.stream_stream(path)
    responses = call(iter([request]), timeout=10.0, metadata=[("token", token)] if token else [])
    first = b""
    try:
        first = next(responses, b"")
        responses.cancel()
    except grpc.RpcError as error:
        if error.code() is not grpc.StatusCode.CANCELLED:  # type: ignore[attr-defined]
            return error.code().name, error.details(), b""  # type: ignore[attr-defined]
    return "OK", "", first
