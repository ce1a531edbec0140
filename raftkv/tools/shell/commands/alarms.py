"""The command ALARM, which lists and clears the alarms NOSPACE and CORRUPT."""

__lazy_modules__ = ["raftkv.server.api.etcd_names", "raftkv.wire.etcd.rpc_pb2"]

from typing import Final

from raftkv.client.client import Client
from raftkv.client.errors import Error
from raftkv.client.internal import call_leader, partly_done, read_from_leader
from raftkv.server.api.etcd_names import alarm_name
from raftkv.tools.console.words import UsageError
from raftkv.wire.etcd.rpc_pb2 import AlarmMember, AlarmRequest, AlarmResponse

_METHOD: Final = "/etcdserverpb.Maintenance/Alarm"


def alarm(client: Client, action: bytes = b"") -> list[bytes] | int:
    """Run ALARM LIST or ALARM DISARM."""
    match action.upper():
        case b"LIST":
            return [*map(_describe, _raised_alarms(client))]
        case b"DISARM":
            return _disarm(client)
    raise UsageError("expected ALARM LIST or ALARM DISARM")


def _raised_alarms(client: Client) -> list[AlarmMember]:
    return [*AlarmResponse.FromString(read_from_leader(client, _METHOD, AlarmRequest())).alarms]


def _describe(raised: AlarmMember) -> bytes:
    return (alarm_name(raised.alarm) + (f" member {raised.memberID}" if raised.memberID else "")).encode()


def _disarm(client: Client) -> int:
    count = 0
    for raised in _raised_alarms(client):
        request = AlarmRequest(action=AlarmRequest.DEACTIVATE, memberID=raised.memberID, alarm=raised.alarm)
        try:
            count += len(AlarmResponse.FromString(call_leader(client, _METHOD, request)).alarms)
        except Error as error:
            if count:
                raise partly_done(error, "some alarms are cleared: run it again for the others") from None
            raise
    return count
