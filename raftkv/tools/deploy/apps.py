"""The command `raftkv app add`, which gives an application a user, rights, quotas and a profile.

All checks come before the first change. That change creates a role with a reserved name, by which a repeated command
recognizes its own work. The quotas are set before the rights are granted, so an application never writes without a
limit.
"""

import argparse
import os
import sys
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

from raftkv.client.access.layout import PROFILE_KEY, is_app_name
from raftkv.client.arguments import checked_addresses
from raftkv.client.client import Client
from raftkv.client.errors import Error, WrongValue
from raftkv.client.internal import parts_of
from raftkv.client.keys.space import MIN_QUOTA_BYTES, checked_size
from raftkv.client.users import Permission, applies_under
from raftkv.common.protocol.key_ranges import prefix_range, quoted
from raftkv.common.protocol.spared_keys import overlaps
from raftkv.common.rpc.tls.names import host_of
from raftkv.common.system.units import show_bytes
from raftkv.core.state.quotas.table import MAX_QUOTAS
from raftkv.tools.console.arguments import Paragraphs, Parser, WrongUsage, add_ssh, seconds
from raftkv.tools.console.program import Failed, exit_status, print_result
from raftkv.tools.deploy.administrator import Administrator, add_administrator, as_administrator
from raftkv.tools.deploy.editing.inventory import profile_leaf, with_inventory
from raftkv.tools.deploy.editing.issuing import Issuer
from raftkv.tools.deploy.folder import (
    ADMIN_USER,
    AT_ONCE,
    Description,
    app_folder,
    exposed_keys,
    other_owner,
    read_description,
    read_key,
    write_description,
)
from raftkv.tools.deploy.former_certificates import check_former_certificates
from raftkv.tools.deploy.rendering.app_settings import prefixes_of, settings_for
from raftkv.tools.deploy.ssh.tunnels import through_ssh

PROGRAM: Final = "raftkv app"
_DESCRIPTION: Final = """\
Gives an application a user, access to the keys NAME/... and NAME.cache/..., a quota for each of these prefixes, and the
profile DIR/apps/NAME. It prints the settings for Client, Celery and Django. Repeat it to complete an interrupted run,
to change a quota, or to see the settings again.

With your own CA in place of the folder of `raftkv setup`, it writes no profile, and says which name the application's
certificate needs. It then never lowers a quota, so a deployment can repeat it each time."""
_EPILOG: Final = """\
A repeated run keeps the application's private key, and does not change a quota whose option you omit.

The command changes nothing if NAME is root, a member, or a user or role that it did not create; if the certificates
of a removed application with this name would get access; if DIR/apps/NAME holds the profile of another user or
cluster; if another quota overlaps one of the prefixes; or if NAME.cache/ has keys, which the new quota would expose to
eviction. It only warns if NAME/ has keys, if another role has access to them, or if the sum of all quotas exceeds the
store's size limit."""
_NEEDS_INIT: Final = "run `raftkv init` first"


def main(argv: Sequence[str]) -> int:
    """Run `raftkv app`. Returns the exit status: 0 done, 1 refused or failed, 2 wrong arguments."""
    return exit_status(PROGRAM, lambda: print_result(_run(_parse(argv)), f"{PROGRAM}: cannot write the settings"))


def _parse(argv: Sequence[str]) -> argparse.Namespace:
    parser = Parser(
        prog=PROGRAM,
        usage="%(prog)s add NAME --quota SIZE [options]",
        description=_DESCRIPTION,
        epilog=_EPILOG,
        formatter_class=Paragraphs,
    )
    add = parser.add_argument
    add("action", choices=["add"], type=str.lower, help=argparse.SUPPRESS)
    add("name", metavar="NAME", help="the application's name: up to 64 lower-case letters, digits and hyphens")
    add("--quota", type=_size, metavar="SIZE", help="size limit of NAME/, such as 1GiB; writes beyond it are refused")
    add(
        "--cache-quota",
        type=_size,
        metavar="SIZE",
        help="size limit of NAME.cache/; beyond it, the oldest keys are evicted (default for a new application: "
        "--quota / 10)",
    )
    add(
        "--address",
        metavar="HOST:PORT",
        help="address of any member, such as a forwarded port (default: those of the profile, or RAFTKV_ADDRESSES)",
    )
    add("--timeout", type=seconds, default=10.0, metavar="SECONDS", help="timeout for each step (default: 10)")
    add_administrator(parser)
    add_ssh(parser)
    arguments = parser.parse_args(argv)
    if not is_app_name(arguments.name):
        raise WrongUsage(f"{arguments.name!r} is no application's name: use 1 to 64 of the characters a-z, 0-9 and -")
    if arguments.name == ADMIN_USER:
        raise WrongUsage(f"{ADMIN_USER} is the administrator; choose another name")
    if arguments.address:
        try:
            checked_addresses(arguments.address)
        except WrongValue as error:
            raise WrongUsage(str(error)) from None
    return arguments


def _size(text: str) -> int:
    try:
        return checked_size(text)
    except WrongValue as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def _run(arguments: argparse.Namespace) -> str:
    with as_administrator(arguments, arguments.address) as root:
        if root.folder is not None:
            return _add_with_profile(arguments, root, root.folder)
        sizes = _add_to_cluster(arguments, root, None)
        return settings_for(arguments.name, None, *sizes)


def _add_with_profile(arguments: argparse.Namespace, root: Administrator, admin: Path) -> str:
    name = arguments.name
    cluster = with_inventory(admin, read_description(admin))
    folder = app_folder(admin, name)
    if cluster.ca_step in ("drop", AT_ONCE):
        raise Failed(f"`raftkv setup DIR --replace-cas {cluster.ca_step}` was interrupted; repeat it first")
    issuer = Issuer(admin, cluster)
    _check_name(name, (text for each in (*cluster.members, *cluster.removed) for text in (each.name, each.host)))
    _check_folder(folder, cluster)
    if cluster.cluster_id is None:
        raise Failed(f"{admin} records no cluster yet; {_NEEDS_INIT}")
    sizes = _add_to_cluster(arguments, root, cluster)
    write_description(admin, cluster)
    issuer.write_profile(profile_leaf(folder, name), cluster.client_addresses)
    issuer.copy_revocation_list(folder)
    write_description(admin, with_inventory(admin, cluster))
    _warn(exposed_keys(admin))
    return settings_for(name, folder, *sizes)


def _add_to_cluster(arguments: argparse.Namespace, root: Administrator, cluster: Description | None) -> list[int]:
    """Create the user, the role and the quotas. Returns the sizes of the quotas for data and for the cache. `cluster`
    is the description in root's folder, if there is one."""
    try:
        client = Client(root.addresses, **{"timeout": arguments.timeout, **root.options}, profile=False)
    except WrongValue as error:
        raise WrongUsage(str(error)) from None
    with through_ssh(PROGRAM, arguments, cluster.admin_addresses if cluster else root.addresses), client:
        try:
            has_folder = root.folder is not None
            if not has_folder:
                addresses = (address for each in client.members() for address in (each.address, each.member_address))
                _check_name(arguments.name, map(host_of, addresses))
            application = _Application(client, arguments.name, arguments.quota, arguments.cache_quota, has_folder)
            application.check()
            warnings = [*application.warnings()]
            if root.folder and cluster and not application.has_user:
                warnings += check_former_certificates(root.folder, cluster, arguments.name, client)
            application.create()
        except Error as error:
            if error.code == "PERMISSION_DENIED":
                raise Failed(
                    f"permission denied: only a user with the role {ADMIN_USER} may add an application; give "
                    f"{ADMIN_USER}'s profile or certificate"
                ) from None
            raise Failed(f"{parts_of(error).reason}; correct that, and repeat the command") from None
    _warn(warnings)
    return [*application.sizes.values()]


def _warn(warnings: Sequence[str]) -> None:
    for warning in warnings:
        print(f"{PROGRAM}: warning: {warning}", file=sys.stderr)


def _check_name(name: str, of_members: Iterable[str]) -> None:
    """Refuse a member's name or host. Many CAs copy the common name into a certificate's host names, so the application
    would pass as that member."""
    if name in map(str.lower, of_members):
        raise WrongUsage(f"{name} is the name of a member; choose another name")


def _check_folder(folder: Path, cluster: Description) -> None:
    existing = next(each for each in (folder, *folder.parents) if os.path.lexists(each))
    if not (os.path.isdir(existing) and os.access(existing, os.W_OK | os.X_OK)):
        raise Failed(f"{existing}: the profile can't be written there; make it a folder that you may write")
    if owner := other_owner(folder, cluster):
        raise Failed(f"{folder} is a profile of {owner}; move it away")
    read_key(folder / PROFILE_KEY)


class _Application:
    """An application's user, role and quotas in the cluster.

    Methods raise Failed, WrongUsage, and the client's errors.
    """

    def __init__(self, client: Client, name: str, size: int | None, cache_size: int | None, may_lower: bool) -> None:
        """Without `may_lower`, a larger quota stays, so that a deployment does not undo what an operator has raised."""
        self._client = client
        self._name = name
        self._role = f"raftkv.app.{name}"
        self._data, self._cache = (prefix.encode() for prefix in prefixes_of(name))
        self._users = client.users.all()
        self._roles = client.users.roles()
        self._quotas = {quota.prefix: quota for quota in client.quotas()}
        before = {prefix: quota.max_bytes for prefix, quota in self._quotas.items()}
        if not (size := size or before.get(self._data)):
            raise WrongUsage(f"say how much {name} may store, as in --quota 1GiB")
        cache_size = cache_size or before.get(self._cache) or max(size // 10, MIN_QUOTA_BYTES)
        self._wanted = {self._data: size, self._cache: cache_size}
        least = {} if may_lower else before
        self.sizes = {prefix: max(wanted, least.get(prefix, 0)) for prefix, wanted in self._wanted.items()}
        self._all_sizes = before | self.sizes
        self._rights = {Permission("readwrite", *prefix_range(prefix)) for prefix in self.sizes}
        self.has_user = name in self._users
        self._has_role = self._role in self._users.get(name, ())

    def check(self) -> None:
        if not self._client.users.is_enabled():
            raise Failed(f"authentication is off, so every client may use all keys; {_NEEDS_INIT}")
        if not self.has_user and self._rights <= {*self._roles.get(self._role, ())}:
            raise Failed(
                f"the certificates of the removed application {self._name} would give access to the new one; revoke "
                f"them at your CA or with `raftkv setup DIR --revoke {self._name}`, install the revocation list, and "
                f"then run ROLE REMOVE {self._role}; or choose another name"
            )
        if foreign := self._foreign_name():
            raise Failed(f"{foreign} exists, but is not that of an application; choose another name, or remove it")
        for other in sorted(self._quotas.keys() - self.sizes.keys()):
            if any(overlaps(other, prefix) for prefix in self.sizes):
                raise Failed(f"{quoted(other)} has a quota, and quotas can't be nested; remove it: QUOTA prefix none")
        if len(self._all_sizes) > MAX_QUOTAS:
            raise Failed(f"a cluster can have {MAX_QUOTAS} quotas, and an application needs two; remove some")
        evicts = self._cache in self._quotas and self._quotas[self._cache].evict
        if not evicts and self._has_keys(self._cache):
            raise Failed(
                f"{quoted(self._cache)} has keys, which its new quota would evict; move them, or allow that with "
                f"QUOTA {self._cache.decode()} SIZE --evict"
            )

    def _foreign_name(self) -> str:
        if self._has_role:
            return ""
        was_interrupted = self._users.get(self._name) == [] and self._roles.get(self._role) == []
        if self.has_user and not was_interrupted:
            return f"the user {self._name}"
        if self._name in self._roles:
            return f"the role {self._name}"
        return f"the role {self._role}" if self._roles.get(self._role) else ""

    def _has_keys(self, prefix: bytes) -> bool:
        return bool(self._client.range(prefix=prefix, limit=1))

    def warnings(self) -> Iterator[str]:
        for prefix, wanted in self._wanted.items():
            if wanted < self.sizes[prefix]:
                yield (
                    f"{quoted(prefix)} keeps its larger quota of {show_bytes(self.sizes[prefix])}; to lower it, run: "
                    f"QUOTA {prefix.decode()} {wanted}"
                )
        if self._role not in self._roles and self._has_keys(self._data):
            yield f"{quoted(self._data)} has keys already, which {self._name} may now read and write"
        for role, rights in self._roles.items():
            if role not in (self._role, ADMIN_USER) and any(applies_under(r, p) for r in rights for p in self.sizes):
                yield f"the role {role!r} also has rights to keys of {self._name}"
        total = sum(self._all_sizes.values())
        limit = max(member.quota_bytes for member in self._client.status())
        if 0 < limit < total:
            yield (
                f"all quotas add up to {show_bytes(total)}, but the store holds {show_bytes(limit)}, so it can be full "
                "before they are; lower them, or give the nodes more memory"
            )

    def create(self) -> None:
        users = self._client.users
        if self._role not in self._roles:
            users.add_role(self._role)
        if not self.has_user:
            users.add(self._name, no_password=True)
        if not self._has_role:
            users.grant(self._name, self._role)
        for prefix, size in self.sizes.items():
            evict, quota = prefix == self._cache, self._quotas.get(prefix)
            if quota is None or (quota.max_bytes, quota.evict) != (size, evict):
                self._client.set_quota(prefix, size, evict=evict)
        for each in self._rights.difference(self._roles.get(self._role, ())):
            users.allow(self._role, each.rights, each.key, each.end)
