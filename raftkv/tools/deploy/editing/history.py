"""Records the digests of the settings that the folder has had for each machine. All functions raise Failed.

`raftkv apply` overwrites only settings that it finds here. Any other settings were edited on the machine, or come from
another copy of the folder.
"""

import json
from collections.abc import Mapping
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Final

from raftkv.client.access.layout import ADMIN
from raftkv.tools.console.program import Failed
from raftkv.tools.deploy.folder import Description, read_file, write_file
from raftkv.tools.deploy.rendering.variables import effective_lines

NODE_SETTINGS: Final = ("node.env", "raftkv.service", "compose.yaml")
SETTINGS: Final = (*NODE_SETTINGS, "backup.env", "backup/addresses", "raftkv-backup.service", "raftkv-backup.timer")
_FORMAT: Final = 1


class History:
    """The contents of admin/history.json: each machine's earlier settings, and the retired machines."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._path = directory / ADMIN / "history.json"
        self._digests: dict[str, set[str]] = {}
        self.retired: set[int] = set()
        """The ids of removed machines that are no longer contacted, since other machines may get their addresses."""
        if not self._path.exists():
            return
        with suppress(ValueError, TypeError, KeyError, AttributeError, RecursionError):
            found = json.loads(read_file(self._path))
            self._digests = {key: {*map(str, each)} for key, each in found["settings"].items()}
            self.retired = {*map(int, found["retired"])}
            if found["format"] == _FORMAT:
                return
        raise Failed(f"{self._path}: it is damaged, or from a later version; restore it from your copy of this folder")

    def knows(self, id: int, name: str, content: bytes) -> bool:
        """Return whether the folder has ever had this content in this file of the machine."""
        return _digest(content) in self._digests.get(f"{id}/{name}", ())

    def add(self, id: int, files: Mapping[str, bytes]) -> None:
        """Record the settings among these files of a machine."""
        for name in files.keys() & SETTINGS:
            self._digests.setdefault(f"{id}/{name}", set()).add(_digest(files[name]))

    def add_folder(self, cluster: Description, generated: Mapping[str, str]) -> None:
        """Record the settings files that the folder has now.

        `generated` has the same files without the operator's edits. If the folder has no history yet, like one of
        1.4.0, the unedited files are recorded too, since the machines may still have them.
        """
        generated = {} if self._path.exists() else generated
        for machine in cluster.members:
            for name in SETTINGS:
                if (path := self._directory / machine.name / name).exists():
                    self.add(machine.id, {name: read_file(path)})
                    if text := generated.get(f"{machine.id}/{name}"):
                        self.add(machine.id, {name: text.encode()})

    def save(self) -> None:
        """Write the history to the folder."""
        settings = {key: sorted(each) for key, each in sorted(self._digests.items())}
        content = {"format": _FORMAT, "settings": settings, "retired": sorted(self.retired)}
        write_file(self._path, json.dumps(content, indent=2).encode() + b"\n")


def _digest(content: bytes) -> str:
    return sha256("\n".join(effective_lines(content)).encode(errors="surrogateescape")).hexdigest()[:32]
