"""What `raftkv init` knows of a cluster before it asks the members, and what it remembers for its next run."""

import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import ClassVar, Final

from raftkv.client.access.layout import DESCRIPTION
from raftkv.common.protocol.cluster_ids import is_derived, is_marked_as_copy, share_origin
from raftkv.tools.console.program import Failed
from raftkv.tools.deploy.folder import exposed_keys, read_description, write_description
from raftkv.tools.deploy.members.survey import Survey
from raftkv.tools.doctor.folder_checks import differences

RECOVER: Final = 'see "Loss of a majority" in the manual'
_SHORT_ID: Final = 8


class NotYet(Exception):
    """The next step is not possible yet, and is retried.

    If that lasts until the timeout, the text becomes the error.
    """


class Record:
    """The record of a cluster without a folder. It knows only what the members say, and remembers nothing."""

    is_persistent: ClassVar[bool] = False

    def __init__(self) -> None:
        self._is_reported = False

    def members_and_removed(self) -> tuple[set[int], set[int]]:
        """Return the ids of the members, and of the former members, that are known without asking."""
        return set(), set()

    def name(self, member: int) -> str:
        return f"member {member}"

    def founders(self, found: Survey) -> list[int]:
        """Return the members that may found a cluster, since none has data. Raises Failed and NotYet."""
        # A node without data lists the founders. One that only wants to join lists none, and names an obstacle.
        listed = {each.id for reply in found.replies.values() for each in reply.status.members}
        return sorted(listed or found.replies)

    def require_writable(self) -> None:
        """Raise Failed if a new cluster could not be recorded."""

    def note(self, cluster_id: bytes, is_founded: bool) -> list[str]:
        """Remember the cluster that serves, which this run may have founded. Returns the lines for the report. Raises
        Failed if the members run another cluster than the recorded one."""
        is_new, self._is_reported = is_founded and not self._is_reported, True
        return [f"founded cluster {cluster_id.hex()}"] if is_new else []

    def adds_backup_user(self) -> bool:
        """Return whether an earlier run was interrupted while it added the user of the backups."""
        return False

    def mark_backup_user(self, is_adding: bool) -> None:
        """Remember what `adds_backup_user` is to return."""

    def warnings(self, members: Mapping[int, str]) -> list[str]:
        """Return what is wrong with the record, given the addresses of the cluster's members."""
        return []


class FolderRecord(Record):
    """The record in the folder of `raftkv setup`."""

    is_persistent: ClassVar[bool] = True

    def __init__(self, admin: Path, abandoned: str) -> None:
        super().__init__()
        self._admin = admin
        self._abandoned = abandoned.lower()
        self._description = read_description(admin)

    @property
    def _recorded(self) -> str:
        """The id of the only cluster that may be completed; empty if a new one may be founded."""
        id = self._description.cluster_id or ""
        return "" if len(self._abandoned) >= _SHORT_ID and id.startswith(self._abandoned) else id

    def members_and_removed(self) -> tuple[set[int], set[int]]:
        return {each.id for each in self._description.members}, {each.id for each in self._description.removed}

    def name(self, member: int) -> str:
        machines = (*self._description.members, *self._description.removed)
        return f"member {member}" + next((f" ({each.name})" for each in machines if each.id == member), "")

    def founders(self, found: Survey) -> list[int]:
        if id := self._recorded[:_SHORT_ID]:
            problem = f"founds no second cluster: {self._admin / DESCRIPTION} records cluster {id}"
            if found.errors:
                name = self.name(min(found.errors))
                raise NotYet(f"{problem}, and {name}, which may have its data, is silent; start it, or {RECOVER}")
            raise Failed(
                f"{problem}, of which no member has data; check their volumes, or recover from a backup ({RECOVER}); "
                f"only to begin again with an empty store, add --abandon {id}"
            )
        if removed := [each.id for each in self._description.removed if each.is_founder]:
            raise Failed(
                f"founds no cluster, since the founder {self.name(removed[0])} was removed; to begin again, write a "
                "new folder with `raftkv setup`"
            )
        if self._description.has_moved:
            raise Failed(
                "founds no cluster, since members were moved; to begin again, write a new folder with `raftkv setup`"
            )
        return [each.id for each in self._description.founders]

    def require_writable(self) -> None:
        if not os.access(self._admin, os.W_OK):
            raise Failed(f"{self._admin}: the cluster's id can't be recorded; give a folder that can be written")

    def note(self, cluster_id: bytes, is_founded: bool) -> list[str]:
        id = cluster_id.hex()
        before = self._recorded[:_SHORT_ID]
        file = self._admin / DESCRIPTION
        if id == self._description.cluster_id:
            if not before:
                raise Failed(f"cluster {id[:_SHORT_ID]} still serves, so it is not abandoned; leave out --abandon")
            return []
        if before and not _is_successor(cluster_id, bytes.fromhex(self._recorded)):
            raise Failed(
                f"the members run cluster {id[:_SHORT_ID]}, but {file} records cluster {before}; check the addresses, "
                f"or add --abandon {before} if the running one has taken its place for good"
            )
        self._description = replace(self._description, cluster_id=id)
        write_description(self._admin, self._description)
        verb = "founded" if is_founded else "reached"
        origin = f", the successor of {before}" if before else ""
        return [f"{verb} cluster {id}{origin}, and recorded it in {file}: keep a copy of that folder"]

    @property
    def _mark(self) -> Path:
        return self._admin / f".adding-backup-user-{self._description.cluster_id}"

    def adds_backup_user(self) -> bool:
        return self._mark.exists()

    def mark_backup_user(self, is_adding: bool) -> None:
        with suppress(OSError):  # the folder may be read-only
            if is_adding:
                self._mark.touch()
            else:
                self._mark.unlink()

    def warnings(self, members: Mapping[int, str]) -> list[str]:
        found = differences(asdict(self._description), members)
        return [*(f"{each.problem}. {each.mend}" for each in found), *exposed_keys(self._admin)]


def _is_successor(cluster_id: bytes, recorded: bytes) -> bool:
    """Return whether the cluster was made by a recovery, and its data go back to the same founded cluster as those of
    the cluster `recorded`.

    `recorded` need not be an ancestor of the cluster: a second recovery may have used a backup of the founded cluster.
    """
    return share_origin(cluster_id, recorded) and is_derived(cluster_id) and not is_marked_as_copy(cluster_id)
