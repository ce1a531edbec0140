"""Gathers facts from the folder, the machines and the members, and takes steps. All methods raise Failed."""

import math
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from raftkv.client.access.layout import ADMIN
from raftkv.client.client import Client
from raftkv.client.errors import Error
from raftkv.client.internal import add_new_member
from raftkv.client.runtime.threads import start
from raftkv.tools.console.program import Failed
from raftkv.tools.deploy.editing.history import NODE_SETTINGS, SETTINGS, History
from raftkv.tools.deploy.editing.inventory import with_inventory, with_revoked
from raftkv.tools.deploy.editing.writing import write_folder
from raftkv.tools.deploy.folder import (
    REVOCATION_LISTS,
    Machine,
    read_description,
    read_file,
    read_revocation_lists,
)
from raftkv.tools.deploy.members.safety import STILL_A_MEMBER, Members
from raftkv.tools.deploy.planning.observed import MachineState, ObservedState
from raftkv.tools.deploy.planning.steps import INSTALLING, Action, Step
from raftkv.tools.deploy.rendering.templates import script
from raftkv.tools.deploy.rendering.updating import Texts, read_record
from raftkv.tools.deploy.rendering.variables import missing_settings, mistaken_settings, with_unix_line_ends
from raftkv.tools.deploy.rollout.environments import Target, choose_environment
from raftkv.tools.deploy.rollout.membership import with_members
from raftkv.tools.deploy.rollout.package import Package
from raftkv.tools.deploy.rollout.remote import Remote
from raftkv.tools.deploy.rollout.reports import (
    INSTALLED_FILES,
    Facts,
    Files,
    blocked_ports,
    compare,
    facts_in,
    image_warnings,
    node_service,
    settings_in,
)
from raftkv.tools.deploy.ssh.connections import Connections, SshFailed
from raftkv.tools.deploy.ssh.root_shell import SudoPasswords
from raftkv.tools.deploy.ssh.tunnels import Tunnels

_INSPECTOR: Final = "inspect_python.py"


@dataclass(frozen=True, slots=True)
class Options:
    """The command-line options that affect how the steps are taken."""

    ssh_user: str | None
    package: Package | None
    overwrites: bool
    wants_backup: bool
    timeout_s: float
    is_verbose: bool = False


class SshSite:
    """The `Site` of real machines, which are reached through ssh.

    The caller holds the folder's lock. Until `begin`, neither the folder nor a machine is changed.
    """

    def __init__(self, directory: Path, options: Options, say: Callable[[str], None]) -> None:
        self._directory = directory
        self._admin = directory / ADMIN
        self._options = options
        self._say = say
        self._read_folder()
        cluster = self._cluster
        leaving = [each for each in cluster.removed if each.id not in self._history.retired]
        machines = sorted((*cluster.members, *leaving), key=lambda each: each.id)
        self._connections = Connections(options.ssh_user, options.is_verbose)
        passwords = SudoPasswords()
        self._remotes = {each: Remote(each, self._connections, passwords) for each in machines}
        self._tunnels: Tunnels | None = None
        self._targets: dict[Machine, Target] = {}
        self._broken: set[Machine] = set()
        self._unreachable: dict[int, str] = {}
        self._installed_settings: dict[Machine, Files] = {}
        self._has_begun = self._has_taken_step = False
        self._latest: ObservedState | None = None

    def _read_folder(self) -> None:
        """Read the folder as it will be once its generated files are updated, without changing it.

        Edits that the operator makes during the run are left to the next run.
        """
        directory = self._directory
        updated = dict[Path, bytes]()

        def keep(path: Path, content: bytes, mode: int = 0) -> None:
            updated[path] = content

        def files_of(machine: Machine) -> Files:
            paths = {name: directory / machine.name / name for name in (*INSTALLED_FILES, "install.sh")}
            found = {name: updated.get(p) or read_file(p) for name, p in paths.items() if p in updated or p.exists()}
            return {name: with_unix_line_ends(content) for name, content in found.items()}

        self._cluster = cluster = read_description(self._admin)
        self._texts = Texts(directory, cluster, cluster)
        self._merge_notes = self._texts.write(keep)
        self._mistakes = [*mistaken_settings(directory, cluster, lambda path: updated.get(path) or read_file(path))]
        self._files = {each: files_of(each) for each in (*cluster.members, *cluster.removed)}
        self._history = History(directory)
        self._history.add_folder(cluster, read_record(directory))
        for each in cluster.members:
            self._history.add(each.id, self._files[each])

    def gather_facts(self) -> ObservedState:
        """Ask the machines and the members for their present state. The first call logs in."""
        cluster = self._cluster
        machines = [each for each in self._remotes if each.id not in self._unreachable]
        if self._latest is None:  # one at a time, since ssh and sudo may ask questions
            states = [*map(self._state_of, machines)]
            self._open_tunnels()
        else:
            states = [each.result() for each in [start(self._state_of, machine) for machine in machines]]
        found = {machine.id: state for machine, state in zip(machines, states, strict=True) if state}
        new = [each for each in cluster.members if not each.is_founder and each.id in found]
        new = [each for each in new if not found[each.id].cluster_id]
        notes = [f"once these steps or `raftkv setup` have updated the folder: {each}" for each in self._merge_notes]
        notes += [note for each in new for note in missing_settings(self._directory, cluster, each)]
        notes += [f"{each.name} {warning}" for each, target in self._targets.items() for warning in target.warnings]
        for each in cluster.members:
            if each.id in found and (installed := self._installed_settings.get(each)):
                notes += [f"{each.name} {warning}" for warning in image_warnings(installed, self._files[each])]
        observed = ObservedState(
            cluster,
            found,
            {**self._unreachable},
            unrevoked=self._unrevoked(),
            notes=(*notes, *self._mistakes),
            wants_backup=self._options.wants_backup,
        )
        self._latest = with_members(observed, self._admin)
        return self._latest

    def _open_tunnels(self) -> None:
        machines = {each.client_address: remote.connection for each, remote in self._remotes.items()}
        if any(machines.values()):
            self._tunnels = Tunnels(machines, lambda text: self._say(f"Warning: {text}"))
            self._tunnels.prefer_direct_routes()

    @property
    def needs_tunnels(self) -> bool:
        """Whether a member was reached only through ssh, so that the administrator's other commands need --ssh."""
        return self._tunnels is not None and self._tunnels.is_used

    def _state_of(self, machine: Machine) -> MachineState | None:
        is_removed = machine in self._cluster.removed
        files = self._files[machine]
        options = self._options
        verb = "report" if is_removed or (self._has_taken_step and machine not in self._broken) else "check"
        try:
            if options.package and not is_removed and machine not in self._targets:
                report = self._run(
                    machine, "inspect", {**self._public_files(machine), _INSPECTOR: script(_INSPECTOR).encode()}
                )
                self._targets[machine] = choose_environment(options.package, facts_in(report))
            facts = facts_in(self._run(machine, verb, self._public_files(machine), *INSTALLED_FILES))
        except Failed as error:
            if isinstance(error, SshFailed) or is_removed:
                self._unreachable[machine.id] = str(error)
                return None
            return MachineState(obstacle=str(error))
        if is_removed:
            state = MachineState(is_running="running" in facts, cluster_id=facts.get("cluster", ""))
            return state if facts.get("member") == str(machine.id) else None
        self._installed_settings[machine] = settings_in(facts, "installed", NODE_SETTINGS)
        if facts.get("broken"):
            self._broken.add(machine)
        is_known = partial(self._history.knows, machine.id)
        return compare(facts, files, self._targets.get(machine), is_known, options.overwrites)

    def report_blocked_ports(self) -> bool:
        """Print each member port that the other machines cannot connect to. Returns whether there is one."""
        machines = [each for each in self._cluster.members if each.id not in self._unreachable]

        def probe(machine: Machine) -> Facts:
            with suppress(Failed):
                addresses = (each.peer_address for each in machines)
                return facts_in(self._run(machine, "probe", self._public_files(machine), *addresses))
            return {}

        probes = {each: start(probe, each) for each in machines if len(machines) > 1}
        problems = [*blocked_ports({machine: each.result() for machine, each in probes.items()})]
        for problem in problems:
            self._say(f"Problem: {problem}")
        return bool(problems)

    def _unrevoked(self) -> frozenset[int]:
        """Return the ids of the removed machines whose certificates are not all revoked.

        This reads the revocation lists, since an interrupted revocation may have changed only the description.
        """
        cluster = self._cluster
        holders = set[str]()
        for machine in cluster.members:
            paths = (self._directory / machine.name / name for name in REVOCATION_LISTS.values())
            listed = {entry.serial_number for path in paths for each in read_revocation_lists(path) for entry in each}
            holders |= {each.holder for each in cluster.issued if int(each.serial, 16) not in listed}
        return frozenset(each.id for each in cluster.removed if each.holder in holders)

    def begin(self) -> None:
        """Lock the reachable machines, and update the folder's generated files."""
        # Lock in the order of the ids, so that one of two concurrent runs gets all locks.
        for machine, remote in self._remotes.items():
            if machine.id not in self._unreachable:
                remote.lock()
        self._has_begun = True
        self._history.save()
        for note in self._texts.write():
            if note not in self._merge_notes:
                self._say(note)

    def take(self, step: Step) -> None:
        """Carry out a step. If it fails, print the machine's output."""
        self._has_taken_step = True
        try:
            self._take(step)
        except (Failed, Error) as error:
            self._say("\n".join(f"    {line}" for line in str(error).splitlines()))
            if step.action in (*INSTALLING, Action.AWAIT_VOTE):
                self.report_blocked_ports()
            raise Failed(
                f"the step on {step.machine.name} failed; fix the error above, and repeat the command"
            ) from None

    def _take(self, step: Step) -> None:
        action = step.action
        machine = step.machine
        if action in (Action.ADD, Action.AWAIT_VOTE, Action.REMOVE):
            with Client(profile=self._admin, timeout=self._options.timeout_s) as client:
                if action is Action.ADD:
                    add_new_member(client, machine.id, machine.peer_address)
                elif action is Action.REMOVE:
                    client.remove_member(machine.id)
                else:
                    self._await_vote(client, machine)
        elif action is Action.REVOKE:
            self._revoke(machine)
        else:
            files = self._public_files(machine)
            words = []
            package = self._options.package
            verb = "install_outdated" if step.leaves_outdated_node else action.name.lower()
            if action in INSTALLING:
                files = self._files[machine]
                words = ["--force"] * self._options.overwrites
                if action is Action.INSTALL_PARTLY:
                    files = {**files, **self._installed_settings[machine]}
            elif step.resumes_upgrade:
                words = ["--resumed"]
            elif action is Action.PREPARE and package and (python := self._targets[machine].python):
                wheels = {f"wheels/{each.file_name}": each.content for each in package.for_python(python).wheels}
                files = {**files, **wheels}
                words = [python.path, *["--no-index"] * package.is_complete]
            for line in dict.fromkeys(self._run(machine, verb, files, *words).splitlines()):
                if action not in INSTALLING or "warning" in line:
                    self._say(f"    {line}")

    def _await_vote(self, client: Client, machine: Machine) -> None:
        """Wait until the member is a voter, or has made no progress for the timeout.

        The timeout is not an error here: the next plan reports what could not be done.
        """
        least = math.inf
        deadline = math.inf
        while self.time() < deadline:
            if any(each.id == machine.id and not (each.is_learner or each.is_wiped) for each in client.members()):
                return
            rows = client.status()
            lag = max(row.commit_index for row in rows) - sum(row.applied_index for row in rows if row.id == machine.id)
            if lag < least:
                least = lag
                deadline = self.time() + self._options.timeout_s
            self.sleep(0.5)

    def _revoke(self, machine: Machine) -> None:
        before = with_inventory(self._admin, self._cluster)
        timeout_s = self._options.timeout_s
        members = Members(self._admin, before, timeout_s)
        deadline = self.time() + timeout_s
        while why := members.why_not_gone([machine])[machine]:
            # STILL_A_MEMBER is retried, since the removal may not be committed yet.
            if why != STILL_A_MEMBER or self.time() >= deadline:
                raise Failed(why)
            self.sleep(0.5)
        agreed = self._files
        self._read_folder()
        present = self._files
        write_folder(self._directory, with_revoked(before, {machine.holder}), before, renews=False)
        self._read_folder()
        for each, files in agreed.items():
            edited = [name for name in files.keys() & SETTINGS if files[name] != present[each].get(name)]
            self._files[each] = {**self._files[each], **{name: files[name] for name in edited}}

    def finish(self) -> None:
        """Mark the removed machines that need no further step as retired, and save the history.

        The history of settings is saved even if no step was taken, since they may have been installed by hand.
        """
        observed = self._latest
        for each in self._cluster.removed:
            if (
                observed
                and observed.leader
                and each.id not in {*observed.members, *observed.machines, *observed.unrevoked}
            ):
                if each.id in observed.unreachable:
                    self._say(f"{each.name} can't be reached. If it returns, run `raftkv-machine uninstall` there.")
                # If no machine was reached, the fault may be on this computer, such as a wrong --ssh-user.
                if observed.reached:
                    self._history.retired.add(each.id)
        self._history.save()

    def _public_files(self, machine: Machine) -> Files:
        return {name: each for name, each in self._files[machine].items() if name.endswith((".pem", "node.env"))}

    def _run(self, machine: Machine, verb: str, files: Files, *words: str) -> str:
        remote = self._remotes[machine]
        options = self._options
        form = self._cluster.form
        if self._has_begun and not remote.is_locked:
            raise SshFailed("the ssh session that held its lock was lost")
        wanted = self._targets[machine].name if machine in self._targets else ""
        if form == "compose":
            wanted = str(node_service(self._files[machine].get("compose.yaml", b"")).get("image", self._cluster.image))
        return remote.run(files, verb, form, wanted, str(math.ceil(options.timeout_s)), *words)

    def time(self) -> float:
        """Return the seconds of the monotonic clock."""
        return time.monotonic()

    def sleep(self, seconds: float) -> None:
        """Wait for this long."""
        time.sleep(seconds)

    def close(self) -> None:
        """Release the machines' locks, and close the ssh connections."""
        for remote in self._remotes.values():
            remote.close()
        if self._tunnels is not None:
            self._tunnels.close()
        self._connections.close()
