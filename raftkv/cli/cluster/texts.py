"""Writes the settings, units, manifests and scripts of the folder, and keeps the operator's edits. Raises Failed."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from raftkv.cli.cluster import kubernetes, machines
from raftkv.cli.cluster.folder import Description, read_file, write_file


class Texts:
    def __init__(self, cluster: Description, before: Description | None) -> None:
        self._new, self._former = _texts(cluster), _texts(before or cluster)

    def write(self, directory: Path) -> list[str]:
        """Returns notes for the user."""
        return [n for name, text in self._new.items() for n in _update(directory / name, text, self._former.get(name))]


def _texts(cluster: Description) -> dict[str, str]:
    return kubernetes.files(cluster) if cluster.form == "kubernetes" else machines.files(cluster)


def _update(path: Path, text: str, former_text: str | None) -> Iterator[str]:
    """The user may have edited the file, so it is rewritten only if the description changes it. Yields notes."""
    content = text.encode()
    if path.exists():
        if text == former_text:
            return
        found = read_file(path)
        generated, line, own = found.replace(b"\r\n", b"\n").partition(f"{machines.OWN_SETTINGS}\n".encode())
        if generated + line not in (content, (former_text or "").encode()):
            write_file(path.with_name(f"{path.name}.old"), found)
            yield f"{path} had other contents, which are now in {path.name}.old. Repeat any changes of your own."
        content += own
    write_file(path, content, 0o755 if text.startswith("#!") else 0o644)
