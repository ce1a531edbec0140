"""Writes the settings, units, manifests and scripts of the folder, and keeps the operator's edits. Raises Failed.

The folder records each text as it was last generated. Any difference between the file and that record is the operator's
edit, and is merged into the new text. In a conflict, a changed description wins over an edit, and an edit wins over a
newer template. Scripts depend on each other, so they are replaced whole.
"""

import hashlib
import json
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, Protocol

from raftkv.client.access.layout import ADMIN
from raftkv.tools.console.program import Failed
from raftkv.tools.deploy.folder import Description, read_file, write_file
from raftkv.tools.deploy.rendering import kubernetes, machines
from raftkv.tools.deploy.rendering.files_of_1_3 import common_part, text_of_1_3
from raftkv.tools.deploy.rendering.merge import indented_like, is_sound_yaml, merge
from raftkv.tools.deploy.rendering.pod_settings import PodSettings
from raftkv.tools.deploy.rendering.variables import (
    COMMON,
    EMPTY_COMMON,
    EMPTY_COMMON_OF_PODS,
    assignments,
    common_lines,
    read_text,
)

RECORD: Final = "written.json"
_FORMAT: Final = 1
_GIT_ATTRIBUTES: Final = b"# The scripts in this folder do not run with CRLF line endings.\n* text=auto eol=lf\n"
_REPEAT: Final = "Repeat any changes of your own."
_GENERATED_SETTING: Final = re.compile(r"""(?m)^(?:(\w+)=| *- name: ['"]?(\w+)['"]?\n +value: ).*\n""")


class Write(Protocol):
    """A function that stores a file, as `write_file` does."""

    def __call__(self, path: Path, content: bytes, mode: int = ...) -> None: ...


class Texts:
    """The generated files of a folder, before and after a change of its description."""

    def __init__(self, directory: Path, cluster: Description, before: Description | None) -> None:
        before = before or cluster
        self._directory = directory
        self._cluster = cluster
        self._pod_settings: PodSettings | None = None
        plain = kubernetes.files(before, {}) if cluster.form == "kubernetes" else machines.files(before, ())
        self._first = {_key(name, before): text_of_1_3(name, text) for name, text in plain.items()}
        if cluster.form == "kubernetes":
            self._pod_settings = PodSettings(directory, cluster, read_record(directory) or self._first)
            former, self._new = (kubernetes.files(each, self._pod_settings.variables) for each in (before, cluster))
        else:
            common = [*common_lines(directory)]
            former, self._new = (machines.files(each, common) for each in (before, cluster))
        self._former = {_key(name, before): text for name, text in former.items()}

    def record_former(self) -> None:
        """Record the texts that were last generated for the folder.

        Call this before the description changes. A folder of 1.3.0 has no record, so its texts can be derived only from
        its former description.
        """
        written = read_record(self._directory) or self._first
        for key in {_key(name, self._cluster) for name in self._new}.intersection(written).difference(self._former):
            # The removal of this machine is being undone. Its folder has the texts that were generated for the last
            # machine with the same name, which may have had another id.
            id, _, file = key.partition("/")
            name = next(each.name for each in self._cluster.members if str(each.id) == id)
            last = max([int(id), *(each.id for each in self._cluster.removed if each.name == name)])
            written[key] = written.get(f"{last}/{file}", "")
        _write_record(self._directory, written, write_file)

    def write(self, write: Write = write_file) -> list[str]:
        """Write the generated files, merged with the operator's edits, and return notes for the user.

        All changes go through `write`, so a caller can pass a function that only collects them.
        """
        directory = self._directory
        written = read_record(directory) or {**self._first}
        notes = list[str]()
        for name, text in self._new.items():
            path = directory / name
            key = _key(name, self._cluster)
            is_script = text.startswith("#!")
            base = written.get(key, "")
            if not base and path.exists() and (found := read_text(path)) in written.values():
                # The file is still the unedited text that was generated for a removed machine with the same name.
                base = found
            former = self._former.get(key, base)
            if machines.COMMON_SETTINGS in text and base and path.exists():
                own = _edited_keys(path, base + former + text)
                former, text = _without_common(former, own), _without_common(text, own)
            elif kubernetes.FROM_COMMON in text and base and path.exists():
                own = _added_variables(read_text(path), base)
                former, text = _without_keys(former, own), _without_keys(text, own)
            written[key] = _digest(text) if is_script else text
            if not path.exists():
                write(path, text.encode(), 0o755 if is_script else 0o644)
            elif base != written[key] and is_script:
                notes += _replace_script(path, text, base, write)
            elif is_script and b"\r\n" in read_file(path):
                write(path, _encoded(read_text(path)), 0o755)
            elif base != written[key]:
                notes += _update(path, text, base, former, write)
        if not (directory / COMMON).exists():
            empty = EMPTY_COMMON_OF_PODS if self._cluster.form == "kubernetes" else EMPTY_COMMON
            write(directory / COMMON, empty.encode())
        if not (attributes := directory / ".gitattributes").exists():
            write(attributes, _GIT_ATTRIBUTES)
        _write_record(directory, written, write)
        if self._pod_settings:
            notes += self._pod_settings.report()
        return notes


def _key(name: str, cluster: Description) -> str:
    """Return a file's key in the record. It has the machine's id, since a machine's folder is renamed when it moves."""
    folder, _, file = name.partition("/")
    return next((f"{each.id}/{file}" for each in cluster.members if each.name == folder), name)


def read_record(directory: Path) -> dict[str, str]:
    """Return each text as it was last generated, or for a script its digest. A folder of 1.3.0 has none."""
    if not (path := directory / ADMIN / RECORD).exists():
        return {}
    with suppress(ValueError, TypeError, KeyError, RecursionError):
        found = json.loads(read_file(path))
        texts = {**found["texts"]}
        if found["format"] == _FORMAT and all(isinstance(each, str) for each in texts.values()):
            return texts
    raise Failed(f"{path}: it is damaged, or from a later version; restore it from your copy of this folder")


def _write_record(directory: Path, texts: dict[str, str], write: Write) -> None:
    content = json.dumps({"format": _FORMAT, "texts": texts}, indent=2, sort_keys=True)
    write(directory / ADMIN / RECORD, f"{content}\n".encode())


def _encoded(text: str) -> bytes:
    return text.encode(errors="surrogateescape")


def _digest(script: str) -> str:
    return hashlib.sha256(_encoded(script)).hexdigest()


def _keep_old(path: Path, advice: str, write: Write) -> str:
    write(path.with_name(f"{path.name}.old"), read_file(path))
    return f"{path} had other contents, which are now in {path.name}.old. {advice}"


def _replace_script(path: Path, text: str, digest: str, write: Write) -> Iterator[str]:
    found = read_text(path)
    if found != text and digest not in (_digest(found), _digest(common_part(found))):
        yield _keep_old(path, _REPEAT, write)
    write(path, text.encode(), 0o755)


def _update(path: Path, text: str, base: str, former: str, write: Write) -> Iterator[str]:
    """Merge the operator's edits into the new text, write the file, and yield notes for the user.

    `base` is the text as it was last generated. `former` is generated from the present template and the former
    description, and `text` from the present template and the new description.
    """
    generated, line, own = read_text(path).partition(f"{machines.OWN_SETTINGS}\n")
    edited = generated + line
    merged = text
    if edited not in (base, text):
        _, has_conflict = _merged(path, base, edited, text, edit_wins=False)
        merged = indented_like(base, edited) if has_conflict and path.suffix == ".yaml" else edited
        if merged != edited:
            yield f"{path} has its original indentation again, and has lost your comments."
        merged, lacks_template = _merged(path, base, merged, former, edit_wins=True)
        merged, lacks_edit = _merged(path, former, merged, text, edit_wins=False)
        if merged != edited:
            yield _keep_old(path, _REPEAT if lacks_edit else "Your changes are kept; check them.", write)
        if lacks_template and merged != text:
            write(path.with_name(f"{path.name}.new"), text.encode())
            yield f"{path} keeps your changes in place of some that this version makes; compare {path.name}.new."
    if path.match(kubernetes.NODES) and kubernetes.pod_in(merged) != kubernetes.pod_in(edited):
        yield f"The pods in {path} have changed, so applying it restarts them."
    write(path, _encoded(merged + own))


def _merged(path: Path, base: str, edited: str, text: str, edit_wins: bool) -> tuple[str, bool]:
    """Merge the operator's changes (`edited`) and ours (`text`).

    Returns the result, and whether there was a conflict.
    """
    if text == base:
        return edited, False
    new = _without_keys(text, _keys(edited) - _keys(base)) if base else text
    preferred, other = (edited, new) if edit_wins else (new, edited)

    def is_sound(merged: str) -> bool:
        return path.suffix != ".yaml" or is_sound_yaml(merged, edited, new)

    # Our changes are independent of each other, so single ones may be left out to keep the YAML valid. The operator's
    # changes may depend on each other.
    merged, has_conflict = merge(base, preferred, other, is_sound if edit_wins else None)
    if not base or not is_sound(merged):
        return preferred, True
    return merged, has_conflict


def _keys(text: str) -> set[str]:
    """Return the names of the settings in a unit, a file of variables or a pod's environment."""
    return {
        *re.findall(r"(?m)^[ \t]*(?:export +)?(\w+)[ \t]*=", text),
        *re.findall(r"""(?m)^[^#\n]*\bname: +["']?(RAFTKV_\w+)""", text),
    }


def _without_keys(text: str, keys: set[str]) -> str:
    """Remove the generated settings with these names, so that they do not override those that the operator has added.

    RAFTKV_JOIN is never removed, because a move changes the addresses in it.
    """
    keys = keys - {"RAFTKV_JOIN"}
    return _GENERATED_SETTING.sub(lambda found: "" if (found[1] or found[2]) in keys else found[0], text)


def _edited_keys(path: Path, generated: str) -> set[str]:
    """Return the names of the settings that the operator has added or changed in the generated part of node.env.

    The settings from common.env come later in the file, and so would override these edits.
    """
    found = assignments(read_text(path).partition(machines.OWN_SETTINGS)[0])
    return {key for key, _ in found - assignments(generated)}


def _without_common(text: str, keys: set[str]) -> str:
    head, line, common = text.partition(machines.COMMON_SETTINGS)
    return head + line + _without_keys(common, keys)


def _added_variables(manifest: str, base: str) -> set[str]:
    """Return the names of the variables that the operator has added to a pod.

    Variables from common.env never count, although `base` may lack some of them after an interrupted command.
    """
    ours = kubernetes.common_in(manifest).keys()
    return kubernetes.variables_in(manifest).keys() - kubernetes.variables_in(base).keys() - ours
