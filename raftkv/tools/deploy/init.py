"""The command `raftkv init`, which founds a cluster of nodes with FOUNDING = init, and enables authentication.

It asks the members, takes the next missing step, and asks again, so it can continue after any interruption. If there
is a folder of `raftkv setup`, it records the cluster's id there before it enables authentication. So no application can
write to a cluster that is not recorded.
"""

import argparse
import math
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from typing import Final

from google.protobuf.message import Message

from raftkv.client.access.access import make_access
from raftkv.client.access.layout import BACKUP_USER
from raftkv.client.errors import WrongValue
from raftkv.common.protocol.addresses import check_address
from raftkv.common.protocol.errors import USER_EXISTS, USER_NOT_FOUND
from raftkv.common.rpc.errors import RpcError
from raftkv.tools.console.arguments import Paragraphs, Parser, WrongUsage, add_ssh, seconds
from raftkv.tools.console.program import Failed, exit_status, print_result
from raftkv.tools.deploy.administrator import add_administrator, as_administrator
from raftkv.tools.deploy.folder import ADMIN_USER
from raftkv.tools.deploy.members.record import RECOVER, FolderRecord, NotYet, Record
from raftkv.tools.deploy.members.survey import NoResponse, Survey, Surveyor
from raftkv.tools.deploy.ssh.tunnels import through_ssh
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import auth_pb2
from raftkv.wire.etcd import rpc_pb2 as rpc

PROGRAM: Final = "raftkv init"
_DESCRIPTION: Final = """\
Founds a cluster of nodes with FOUNDING = init, and enables authentication. All founding members must be running, and
none may have data. A repeated run only completes the setup of the cluster that exists.

With the folder of `raftkv setup`, the command records the cluster's id there, and never founds a second cluster. With
your own CA, it cannot tell a new cluster from one that has lost all its disks, so do not run it automatically."""
_EPILOG: Final = """\
It adds the users root and raftkv.backup. Both log in with their certificates, have no password, and have the role
root, which BACKUP needs.

The command needs to reach only one member, which relays the calls to the others. That member's certificate must name
the host that you give.

--abandon deletes nothing, so the members must be empty already. It is valid only for the id that you name, so
repeating the command cannot abandon the new cluster too."""
_PAUSE_S: Final = 0.2
_FOLLOWERS_S: Final = 2.0
"""How long to wait for the followers to learn that authentication is enabled. Until then they refuse applications."""
_NO_PASSWORD: Final = auth_pb2.UserAddOptions(no_password=True)


def main(argv: Sequence[str]) -> int:
    """Run `raftkv init`.

    Returns the exit status: 0 the cluster serves with users, 1 refused or failed, 2 wrong arguments.
    """
    return exit_status(PROGRAM, lambda: print_result("\n".join(_run(argv)), f"{PROGRAM}: cannot write its result"))


def _parse(argv: Sequence[str]) -> argparse.Namespace:
    parser = Parser(prog=PROGRAM, description=_DESCRIPTION, epilog=_EPILOG, formatter_class=Paragraphs)
    add = parser.add_argument
    add(
        "addresses",
        nargs="*",
        metavar="ADDRESS",
        help="address of any member, such as a forwarded port (default: those of the profile, or RAFTKV_ADDRESSES)",
    )
    add(
        "--timeout",
        type=seconds,
        default=30.0,
        metavar="SECONDS",
        help="how long to wait for the members (default: 30)",
    )
    add("--abandon", default="", metavar="ID", help="abandon the recorded cluster with this id, and all its data")
    add_administrator(parser)
    add_ssh(parser)
    arguments = parser.parse_intermixed_args(argv)
    if not 0 < arguments.timeout < math.inf:
        raise WrongUsage("--timeout must be a positive number of seconds")
    for address in arguments.addresses:
        check_address(address)
    return arguments


def _run(argv: Sequence[str]) -> list[str]:
    arguments = _parse(argv)
    with as_administrator(arguments, arguments.addresses) as root:
        if arguments.abandon and root.folder is None:
            raise WrongUsage("--abandon needs the folder of `raftkv setup`, since only that records a cluster")
        record = Record() if root.folder is None else FolderRecord(root.folder, arguments.abandon)
        try:
            access = make_access(**root.options)
        except WrongValue as error:
            raise Failed(str(error)) from None
        with through_ssh(PROGRAM, arguments, root.addresses), closing(Surveyor(root.addresses, access)) as surveyor:
            founding = _Founding(record, surveyor, bool(arguments.ssh or arguments.ssh_user))
            return _complete(founding, arguments.timeout)


def _complete(founding: _Founding, timeout: float) -> list[str]:
    deadline = time.monotonic() + timeout
    while True:
        try:
            return founding.advance()
        except NotYet as reason:
            if time.monotonic() >= deadline:
                raise Failed(f"{reason} (gave up after {timeout:g} s)") from None
            time.sleep(_PAUSE_S)


class _Founding:
    def __init__(self, record: Record, surveyor: Surveyor, uses_ssh: bool) -> None:
        self._record = record
        self._name = record.name
        self._surveyor = surveyor
        self._uses_ssh = uses_ssh
        self._has_permitted = False
        self._adds_backup_user = False
        self._done: list[str] = []

    def advance(self) -> list[str]:
        """Take the steps that are possible now. Returns the report, or raises NotYet or Failed."""
        try:
            found = self._survey()
        except NoResponse as error:
            if error.is_final:
                raise Failed(f"no member accepts this command: {error}") from None
            fix = "start the nodes"
            if not self._uses_ssh:
                fix += "; if this computer cannot reach their port, add --ssh or give a forwarded port"
            raise NotYet(f"no member responds at {error}; {fix}") from None
        leader = self._leader(found)
        if leader is None:
            self._permit(found)
            raise NotYet("the members have elected no leader; look at their logs, and repeat the command")
        self._done += self._record.note(leader.status.cluster_id, self._has_permitted)
        address = self._address_in(found, leader.status)
        self._provide_backup_user(address, leader.has_users)
        if not leader.has_users:
            self._switch_users_on(address)
        elif self._adds_backup_user:
            self._done.append(f"added the user {BACKUP_USER}, which makes the hourly backups")
        silent = [each.id for each in leader.status.members if each.id in found.errors]
        members = {each.id: each.address for each in leader.status.members}
        return [
            *(self._done or [f"cluster {leader.status.cluster_id.hex()} serves with users; there is nothing to do"]),
            *(f"warning: {self._name(member)} does not respond: {found.errors[member]}" for member in silent),
            *(f"warning: {each}" for each in self._record.warnings(members)),
        ]

    def _survey(self) -> Survey:
        return self._surveyor.survey(*self._record.members_and_removed())

    def _leader(self, found: Survey) -> wire.FoundReply | None:
        leaders = [reply for reply in found.replies.values() if reply.status.serving and reply.status.cluster_id]
        if len({reply.status.cluster_id for reply in leaders}) > 1:
            names = " and ".join(self._name(reply.status.id) for reply in leaders)
            raise Failed(f'{names} lead different clusters; see "Two clusters" in the manual')
        return max(leaders, key=lambda reply: reply.status.commit_index, default=None)

    def _permit(self, found: Survey) -> None:
        if holders := [member for member, reply in sorted(found.replies.items()) if _has_data(reply.status)]:
            raise NotYet(
                f"founds no cluster, since {self._name(holders[0])} has data, but no member leads; start all members "
                f"and repeat the command, or {RECOVER}"
            )
        founders = self._record.founders(found)
        for member in founders:
            if member not in found.replies:
                raise NotYet(
                    f"founds no cluster, since {self._name(member)} does not respond "
                    f"({found.errors.get(member, 'no member lists it')}); start it, and repeat the command"
                )
        for member in founders:
            self._require_ready(found.replies[member], found.replies[founders[0]].status)
        self._record.require_writable()
        self._has_permitted = True
        self._surveyor.permit(found, founders)

    def _require_ready(self, reply: wire.FoundReply, first: wire.StatusReply) -> None:
        problem = f"founds no cluster, since {self._name(reply.status.id)}"
        if reply.obstacle:
            raise NotYet(f"{problem} {reply.obstacle}; look at its log, and repeat the command")
        if reply.status.members_digest != first.members_digest:
            raise Failed(f"{problem} has another list of members than {self._name(first.id)}; install both again")

    def _address_in(self, found: Survey, leader: wire.StatusReply) -> str:
        ours = [each for each in found.direct if found.replies[each].status.cluster_id == leader.cluster_id]
        if not ours:
            raise NotYet(f"no member of the cluster responds directly; give the address of {self._name(leader.id)}")
        return found.direct[leader.id if leader.id in ours else ours[0]]

    def _provide_backup_user(self, address: str, has_users: bool) -> None:
        """Create the user for the hourly backups with the role root, which BACKUP needs.

        Recovered data may have a user of that name whose password someone knows. So only a user that this command has
        added gets the role. A mark in the record lets the next run recognize that user after an interruption.
        Without a folder there is no mark. A user without a role is then replaced, unless authentication is on already.
        """
        roles = self._roles(address, BACKUP_USER)
        if roles is not None and not (roles or has_users or self._record.is_persistent):
            self._change(address, "UserDelete", rpc.AuthUserDeleteRequest(name=BACKUP_USER))
            roles = None
        if roles is None or (not roles and (self._adds_backup_user or self._record.adds_backup_user())):
            self._adds_backup_user = True
            self._record.mark_backup_user(True)
            self._add_as_root(address, BACKUP_USER)
        elif ADMIN_USER not in roles:
            raise Failed(
                f"the hourly backups would fail: the user {BACKUP_USER} exists, but lacks the role {ADMIN_USER}; run "
                f"`USER REMOVE {BACKUP_USER}` in the client, or `USER GRANT {BACKUP_USER} {ADMIN_USER}` if all who can "
                "log in as that user may have every right, and repeat the command"
            )
        self._record.mark_backup_user(False)

    def _roles(self, address: str, user: str) -> Sequence[str] | None:
        """Return the user's roles, or None if there is no such user."""
        try:
            response = self._surveyor.call(address, "/etcdserverpb.Auth/UserGet", rpc.AuthUserGetRequest(name=user))
        except RpcError as error:
            if error.details == USER_NOT_FOUND.details:
                return None
            raise NotYet(f"the user {user} can't be checked: {address}: {error.details}; repeat the command") from None
        return rpc.AuthUserGetResponse.FromString(response).roles

    def _add_as_root(self, address: str, user: str) -> None:
        """Add a user with the role root. The user has no password, and logs in with a certificate."""
        self._change(address, "UserAdd", rpc.AuthUserAddRequest(name=user, options=_NO_PASSWORD))
        self._change(address, "UserGrantRole", rpc.AuthUserGrantRoleRequest(user=user, role=ADMIN_USER))

    def _switch_users_on(self, address: str) -> None:
        self._add_as_root(address, ADMIN_USER)
        self._change(address, "AuthEnable", rpc.AuthEnableRequest())
        self._done.append("switched users on; `raftkv app add NAME` now gives an application access")
        deadline = time.monotonic() + _FOLLOWERS_S
        with suppress(NoResponse):
            while time.monotonic() < deadline and not all(r.has_users for r in self._survey().replies.values()):
                time.sleep(_PAUSE_S / 4)

    def _change(self, address: str, method: str, request: Message) -> None:
        try:
            self._surveyor.call(address, f"/etcdserverpb.Auth/{method}", request)
        except RpcError as error:
            if error.details != USER_EXISTS.details:  # etcd's errors are defined by their texts
                raise NotYet(f"the users are not set up: {address}: {error.details}; repeat the command") from None


def _has_data(status: wire.StatusReply) -> bool:
    """Return whether the member has the data of a founded cluster.

    A member with entries but no cluster id got those entries from a first leader that has failed. Such a member must
    not block `init`: it may have no vote, and the other members then need a new permission to found the cluster.
    """
    return bool(status.last_log_index and status.cluster_id)
