"""Tells the operator what `raftkv setup` has written, and which commands install the changes on the cluster."""

import argparse
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from shlex import join, quote
from typing import Final

from raftkv.client.access.layout import ADMIN, APPS, KUBERNETES
from raftkv.common.protocol.addresses import is_loopback
from raftkv.common.system.units import show_bytes
from raftkv.tools.console.arguments import ssh_options
from raftkv.tools.deploy.editing.inventory import all_leaves, app_folders, unrevoked_machines
from raftkv.tools.deploy.editing.options import find_machine, find_removed, next_step
from raftkv.tools.deploy.folder import (
    ADMIN_USER,
    AT_ONCE,
    CLIENT_PORT,
    REPLACED,
    Description,
    Machine,
    read_certificates,
)
from raftkv.tools.deploy.planning import assumed
from raftkv.tools.deploy.planning.steps import Action, Step
from raftkv.tools.deploy.rendering.machines import KEPT_BACKUPS
from raftkv.tools.deploy.rendering.node_settings import limits_for
from raftkv.tools.deploy.rendering.variables import missing_settings, mistaken_settings

_AFTER_STEP: Final = {
    "trust": "Step 1 of 4: the nodes trust the old CAs and the new ones.",
    "clients": "Step 2 of 4: the profiles and the members have keys and certificates of the new CAs.",
    "servers": "Step 3 of 4: the nodes show certificates of the new CA to their clients.",
    "drop": "Step 4 of 4: the old CAs are dropped.",
    AT_ONCE: "Both CAs and all keys are new. Each member and application is locked out until it has its new files.",
}


class Report:
    """The output of `raftkv setup` after it has changed the folder."""

    def __init__(
        self, directory: Path, cluster: Description, before: Description, uses_ssh: bool, ssh_user: str | None
    ) -> None:
        """The printed commands follow `uses_ssh` and `ssh_user`, the values of --ssh and --ssh-user."""
        ssh = ssh_options(uses_ssh, ssh_user)
        self._ssh_user = ssh_user or "root"
        self._directory = directory
        self._cluster = cluster
        self._before = before
        self._profile = " ".join(["--profile", _word(directory / ADMIN), *ssh])
        self._setup = " ".join(["raftkv setup", _word(directory), *ssh])
        self._apply = " ".join(["raftkv apply", _word(directory), *(word for word in ssh if word != "--ssh")])

    def lines(self, arguments: argparse.Namespace) -> Iterator[str]:
        """Yield the warnings, the result and the next steps for the command with these arguments."""
        cluster = self._cluster
        if cluster.form != "kubernetes":
            yield from (f"Warning: {each}" for each in mistaken_settings(self._directory, cluster))
        for each in unrevoked_machines(cluster) if not arguments.remove else ():
            yield (
                f"Warning: the removal of {each.name} is not complete. It may still be member {each.id}, and has valid "
                f"certificates. Continue with: {self._removal(each)}"
            )
        if arguments.name or arguments.drop_name or (cluster.names and arguments.renew):
            yield f"The nodes' further names: {' '.join(cluster.names) or 'none'}"
        added = find_machine(cluster.members, arguments.add) if arguments.add else None
        if added and added.id in {each.id for each in self._before.removed} - {each.id for each in cluster.removed}:
            yield f"{added.name} is member {added.id} again. Install the folders."
            yield from self._install()
            yield from self._copy_profiles()
        elif added and not added.is_founder:
            yield from self._added(added)
        elif arguments.remove and (removed := find_removed(cluster, arguments.remove)):
            yield from self._removed(removed)
        elif arguments.move:
            yield from self._moved() if cluster.cluster_id else self._corrected()
        elif arguments.renew:
            yield from self._renewed()
        elif arguments.revoke:
            yield from self._revoked(arguments.revoke)
        elif arguments.replace_cas:
            yield from self._replaced_cas(arguments.replace_cas)
        else:
            yield from self._summary()
        yield from self._unfinished()
        if cluster.form == "kubernetes" and cluster.cluster_id:
            yield from self._without_check(arguments)

    def _summary(self) -> Iterator[str]:
        cluster = self._cluster
        limits = limits_for(cluster.memory_bytes)
        count = len(cluster.members)
        yield f"{self._directory} has the files of {', '.join(each.name for each in cluster.members)}."
        if count < 3:
            yield "Warning: with fewer than three members, the cluster stops when one fails."
        if cluster.form == "systemd" and len({each.host for each in cluster.members}) < count:
            yield "Warning: install.sh installs one member on a machine. For more, start over with --for compose."
        if cluster.domain != self._before.domain:
            yield "Pods that have run remember the former domain: delete them and the claims of their empty volumes."
        yield f"With {show_bytes(cluster.memory_bytes)} for each node, the cluster holds {show_bytes(limits.state)}."
        if cluster.form != "kubernetes":
            backups = show_bytes((KEPT_BACKUPS + 1) * limits.snapshot)
            yield f"A full node needs {show_bytes(limits.disk)} of disk space, and {backups} for its backups."
        yield "The folder's keys give access to all data: keep it secret, and keep a copy."
        yield from self._install()
        if cluster.cluster_id is None:
            yield "Then found the cluster:"
            if cluster.form == "kubernetes":
                yield f"  {_word(self._directory / ADMIN / 'forward.sh')} &"
            yield f"  raftkv init {self._profile}"

    def _added(self, machine: Machine) -> Iterator[str]:
        yield from (f"Warning: {each}" for each in missing_settings(self._directory, self._cluster, machine))
        yield f"{machine.name} will be member {machine.id}. Add it, start it, and wait until it is a voter."
        yield from self._steps(assumed.to_add(self._cluster, machine))
        yield from self._copy_profiles()

    def _removed(self, machine: Machine) -> Iterator[str]:
        cluster = self._cluster
        if machine in unrevoked_machines(cluster):
            yield f"{machine.name} has left the folder. Next, remove member {machine.id}, and revoke its certificates."
            if added := [each.name for each in cluster.members if not each.is_founder]:
                yield f"These steps have to wait until MEMBER LIST shows as a voter: {', '.join(added)}."
            yield from self._steps(assumed.to_remove(cluster, machine, revokes=True))
            if cluster.form == "systemd" and not all(each.is_founder for each in cluster.members):
                yield "If an added machine has no raftkv yet, `apply` needs --package WHEELS."
            if not find_machine(cluster.members, machine.name):
                yield f"While it is a member, `{self._setup} --add {_host(machine.client_address)}` undoes this."
        elif not any(each.holder == machine.holder for each in cluster.issued):
            why = (
                "pods share their certificates" if cluster.form == "kubernetes" else "the folder lacks its certificates"
            )
            yield f"{machine.name} was member {machine.id}. Remove it, and update the others."
            yield from self._steps(assumed.to_remove(cluster, machine, revokes=False))
            yield f"Then delete its data. Nothing is revoked, since {why}; if they have leaked, use --replace-cas."
        else:
            yield f"The certificates of {machine.name} and its backups are revoked. Install the lists."
            yield from self._install()
            if not find_machine(cluster.members, machine.name):
                yield f"If {machine.name} still runs, run `raftkv-machine uninstall` there, and delete its data."
            yield from self._limits_of_revocation()
        yield from self._copy_profiles()

    def _removal(self, machine: Machine) -> str:
        has_its_host = find_removed(self._cluster, machine.name) == machine
        return f"{self._setup} --remove {_host(machine.client_address) if has_its_host else machine.id}"

    def _corrected(self) -> Iterator[str]:
        yield "The host is corrected. A node that has run remembers the former hosts, so on each machine that has one,"
        yield "first run `raftkv-machine uninstall`, and move the data that it names away."
        yield "If the cluster is founded already, this copy of the folder is too old: use the one that `init` has used."
        yield from self._summary()

    def _moved(self) -> Iterator[str]:
        members = self._cluster.members
        if not (moving := [each for each in members if each.moving_from]):
            yield "The move is complete. Install the files without the old addresses; no node needs a restart."
            yield from self._install()
            yield from self._copy_profiles()
            yield "Then run `raftkv-machine backup` on a machine, since the earlier backups have the old addresses."
            return
        yield "The certificates and profiles have the old addresses and the new ones."
        yield from self._copy_profiles()
        yield "Either move one machine at a time, while the cluster serves:"
        for each in moving:
            yield f"  raftkv {self._profile} MEMBER MOVE {quote(f'{each.id}={each.peer_address}')}"
            yield self._on(each, each.hosts[-1], "stop")
            yield f"Give the machine its new address, {_host(each.client_address)}, and continue:"
            yield from self._by_hand([Step(Action.START, each)])
        yield "Or, if a majority changes its addresses at once, run this when they have the new ones:"
        addresses = [f"{each.id}={each.peer_address}" for each in members]
        yield from (self._on(each, each.host, "stop") for each in members)
        yield from (self._on(each, each.host, "set-addresses", *addresses) for each in members)
        yield from self._by_hand(assumed.to_install(self._cluster))

    def _renewed(self) -> Iterator[str]:
        cluster = self._cluster
        leaves = all_leaves(self._directory / ADMIN, cluster)
        end = min(each.not_valid_after_utc for leaf in leaves for each in read_certificates(leaf.path))
        yield f"All certificates are valid until {end:%Y-%m-%d}. Install them; the nodes reload them."
        yield from self._install()
        yield from self._copy_profiles()
        if end < datetime.now(UTC) + timedelta(cluster.days - 1) and not cluster.ca_step:
            yield f"Warning: a CA expires on that day. Replace both before then: {self._setup} --replace-cas trust"

    def _revoked(self, user: str) -> Iterator[str]:
        yield f"The earlier certificates of {user} are revoked."
        if user == ADMIN_USER:
            yield f"{self._directory / ADMIN} has a new key, but it also has the keys of both CAs."
            yield f"Warning: if that folder has leaked, only new CAs help: {self._setup} --replace-cas {AT_ONCE}"
        elif (profile := self._directory / APPS / user) in app_folders(self._directory, self._cluster):
            yield f"First copy {_word(profile)}, which has a new key, to the application."
        yield "Install the lists, which lock the old key out."
        yield from self._install()
        yield from self._limits_of_revocation()

    def _limits_of_revocation(self) -> Iterator[str]:
        yield "A TLS_CRL or PEER_TLS_CRL of your own overrides the lists. This names each member that lacks them:"
        yield f"  raftkv doctor {self._profile}"
        if self._cluster.has_unknown_serials:
            yield "Warning: raftkv 1.3.0 has recorded no serial numbers, so certificates that its --renew has replaced"
            yield f"stay valid until they expire. Only new CAs cover those: {self._setup} --replace-cas trust"

    def _replaced_cas(self, step: str) -> Iterator[str]:
        yield _AFTER_STEP[step]
        yield "Install the files; the nodes reload them."
        yield from self._install()
        if step not in ("trust", "servers"):
            yield from self._copy_profiles()
        if not self._cluster.ca_step:
            yield f"Renew your copy of the folder. Later, delete the old keys: {self._directory / ADMIN / REPLACED}"

    def _unfinished(self) -> Iterator[str]:
        if moving := [each for each in self._cluster.members if each.moving_from]:
            options = [f"--move {_host(each.moving_from[-1])} {_host(each.client_address)}" for each in moving]
            yield "When the members run at their new addresses, complete the move:"
            yield f"  {self._setup} {' '.join(options)}"
        if self._cluster.ca_step:
            yield "Then go on replacing the CAs:"
            yield f"  {self._setup} --replace-cas {next_step(self._cluster)}"

    def _copy_profiles(self) -> Iterator[str]:
        if apps := app_folders(self._directory, self._cluster):
            yield f"These profiles have changed too; copy them to their applications: {' '.join(map(_word, apps))}"

    def _install(self) -> Iterator[str]:
        return self._steps(assumed.to_install(self._cluster))

    def _steps(self, steps: Sequence[Step]) -> Iterator[str]:
        cluster = self._cluster
        if cluster.form != "kubernetes" and not any(each.moving_from for each in cluster.members):
            is_new = not cluster.cluster_id or any(step.action is Action.ADD for step in steps)
            package = " --package WHEELS" if is_new and cluster.form == "systemd" else ""
            yield f"Run `{self._apply}{package}`, or take its steps by hand:"
        yield from self._by_hand(steps)

    def _without_check(self, arguments: argparse.Namespace) -> Iterator[str]:
        yield "A rollout can cost the quorum while a pod is not ready. To repair such a pod, skip `kubectl wait`, but"
        yield 'first set the updateStrategy to OnDelete; see "Repair a pod" in the manual, on the page for Kubernetes.'
        if arguments.renew or arguments.revoke or arguments.replace_cas:
            secrets = _word(self._directory / KUBERNETES / "secrets.yaml")
            yield f"The certificates alone need no check and no restart: `kubectl apply -f {secrets}`"

    def _by_hand(self, steps: Sequence[Step]) -> Iterator[str]:
        added = [step.machine for step in steps if step.action is Action.ADD]
        return (f"  {command}" for command in dict.fromkeys(self._command(step, added) for step in steps))

    def _command(self, step: Step, added: Sequence[Machine]) -> str:
        directory = self._directory
        machine = step.machine
        match step.action:
            case Action.ADD:
                return f"raftkv {self._profile} MEMBER ADD {quote(f'{machine.id}={machine.peer_address}')}"
            case Action.AWAIT_VOTE:
                return f"raftkv {self._profile} MEMBER LIST"
            case Action.REMOVE:
                return f"raftkv {self._profile} MEMBER REMOVE {machine.id}"
            case Action.REVOKE:
                return self._removal(machine)
        assert step.action in (Action.START, Action.INSTALL), "only a machine's report leads to other steps"
        if self._cluster.form == "kubernetes":
            return rollout_command(directory, self._cluster, added)
        if is_loopback(machine.peer_address):
            return f"sudo {_word(directory / machine.name / 'install.sh')}"
        pack = f"tar -cC {_word(directory)} {machine.name}"
        install = f"{machine.name}/install.sh"
        if self._ssh_user == "root":
            return f"{pack} | {self._as_root(machine.host, f'tar -xo && {install}')}"
        # sudo may need a terminal for its password, and the connection that carries the archive cannot have one.
        return f"{pack} | ssh {quote(self._ssh_user)}@{machine.host} tar -xo && {self._as_root(machine.host, install)}"

    def _on(self, machine: Machine, host: str, *words: str) -> str:
        member = ["--member", machine.first_name or machine.name] if self._cluster.form == "compose" else []
        command = join(["raftkv-machine", *member, *words])
        return f"  sudo {command}" if is_loopback(machine.peer_address) else f"  {self._as_root(host, command)}"

    def _as_root(self, host: str, command: str) -> str:
        if self._ssh_user == "root":
            return f"ssh root@{host} {quote(command)}"
        return f"ssh -t {quote(self._ssh_user)}@{host} {quote(f'sudo {command}')}"


def rollout_command(directory: Path, cluster: Description, added: Sequence[Machine] = ()) -> str:
    """Return the command that applies the manifests once it has checked that all pods except `added` are ready."""
    apply = f"kubectl apply -f {_word(directory / KUBERNETES)}"
    if not cluster.cluster_id:
        return apply  # no pod is ready before `init`
    # The pods are named, since a selector would overlook a missing pod. The timeout is 0, since after a longer wait
    # kubectl would also report the ready pods as failed.
    pods = " ".join(each.name for each in cluster.members if each not in added)
    return f"kubectl -n {cluster.namespace} wait --timeout 0 --for condition=Ready pod {pods} && {apply}"


def _host(client_address: str) -> str:
    return quote(client_address.removesuffix(f":{CLIENT_PORT}"))


def _word(file: Path) -> str:
    return quote(f"./{file}" if str(file).startswith("-") else str(file))
