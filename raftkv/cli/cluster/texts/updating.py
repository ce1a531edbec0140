"""Writes the settings, units, manifests and scripts of the folder, and keeps the operator's edits. Raises Failed.

The folder records each text as it was last generated. What a file has beyond that is the operator's, and is merged into
the new text. In a conflict, a changed description wins over an edit, and an edit wins over a newer template. Scripts
depend on each other, so they are replaced whole.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import yaml

from raftkv.cli.cluster.folder import Description, read_file, write_file
from raftkv.cli.cluster.texts import kubernetes, machines
from raftkv.cli.cluster.texts.first_texts import common_part, first_text
from raftkv.cli.cluster.texts.merge import merge
from raftkv.cli.program import Failed
from raftkv.client.access.layout import ADMIN

RECORD: Final = "written.json"
_FORMAT: Final = 1
_REPEAT: Final = "Repeat any changes of your own."
_GENERATED_SETTING: Final = re.compile(r"(?m)^(?:(\w+)=| *- name: (RAFTKV_\w+)\n).*\n")


class Texts:
    def __init__(self, cluster: Description, before: Description | None) -> None:
        self._cluster, self._new = cluster, _texts(cluster)
        before = before or cluster
        former = _texts(before)
        self._former = {_key(name, before): text for name, text in former.items()}
        self._first = {_key(name, before): first_text(name, text) for name, text in former.items()}

    def record_former(self, directory: Path) -> None:
        """Call this before the description changes: in a folder of 1.3.0, only that tells what was written."""
        _write_record(directory, _read_record(directory) or self._first)

    def write(self, directory: Path) -> list[str]:
        """Returns notes for the user."""
        written, notes = _read_record(directory) or {**self._first}, list[str]()
        for name, text in self._new.items():
            path, key, is_script = directory / name, _key(name, self._cluster), text.startswith("#!")
            base, written[key] = written.get(key, ""), _digest(text) if is_script else text
            if not path.exists():
                write_file(path, text.encode(), 0o755 if is_script else 0o644)
            elif base != written[key]:
                former = self._former.get(key, base)
                notes += _replace_script(path, text, base) if is_script else _update(path, text, base, former)
        _write_record(directory, written)
        return notes


def _key(name: str, cluster: Description) -> str:
    """A machine's folder is renamed when it moves, so the record has its id."""
    folder, _, file = name.partition("/")
    return next((f"{each.id}/{file}" for each in cluster.members if each.name == folder), name)


def _read_record(directory: Path) -> dict[str, str]:
    if not (path := directory / ADMIN / RECORD).exists():
        return {}
    with suppress(ValueError, TypeError, KeyError):
        found = json.loads(read_file(path))
        texts = {**found["texts"]}
        if found["format"] == _FORMAT and all(isinstance(each, str) for each in texts.values()):
            return texts
    raise Failed(f"{path}: it is damaged, or from a later version; restore it from your copy of this folder")


def _write_record(directory: Path, texts: dict[str, str]) -> None:
    content = json.dumps({"format": _FORMAT, "texts": texts}, indent=2, sort_keys=True)
    write_file(directory / ADMIN / RECORD, f"{content}\n".encode())


def _texts(cluster: Description) -> dict[str, str]:
    return kubernetes.files(cluster) if cluster.form == "kubernetes" else machines.files(cluster)


def _read(path: Path) -> str:
    content = read_file(path)
    if content.startswith((b"\xff\xfe", b"\xfe\xff")):
        content = content.decode("utf-16", "replace").encode()
    return content.decode("utf-8-sig", "surrogateescape").replace("\r\n", "\n")


def _encoded(text: str) -> bytes:
    return text.encode(errors="surrogateescape")


def _digest(script: str) -> str:
    return hashlib.sha256(_encoded(script)).hexdigest()


def _keep_old(path: Path, advice: str) -> str:
    write_file(path.with_name(f"{path.name}.old"), read_file(path))
    return f"{path} had other contents, which are now in {path.name}.old. {advice}"


def _replace_script(path: Path, text: str, digest: str) -> Iterator[str]:
    found = _read(path)
    if found != text and digest not in (_digest(found), _digest(common_part(found))):
        yield _keep_old(path, _REPEAT)
    write_file(path, text.encode(), 0o755)


def _update(path: Path, text: str, base: str, former: str) -> Iterator[str]:
    """`base` differs from `former` by a newer template, and that from `text` by the description. Yields notes."""
    generated, line, own = _read(path).partition(f"{machines.OWN_SETTINGS}\n")
    edited, merged = generated + line, text
    if edited not in (base, text):
        merged, lacks_template = _merged(path, base, edited, former, edit_wins=True)
        merged, lacks_edit = _merged(path, former, merged, text, edit_wins=False)
        if merged != edited:
            yield _keep_old(path, _REPEAT if lacks_edit else "Your changes are kept; check them.")
        if lacks_template:
            write_file(path.with_name(f"{path.name}.new"), text.encode())
            yield f"{path} keeps your changes in place of some that this version makes; compare {path.name}.new."
    write_file(path, _encoded(merged + own))


def _merged(path: Path, base: str, edited: str, text: str, edit_wins: bool) -> tuple[str, bool]:
    """Also returns whether there was a conflict."""
    if text == base:
        return edited, False
    new = _without_keys(text, _keys(edited) - _keys(base)) if base else text
    preferred, other = (edited, new) if edit_wins else (new, edited)
    merged, has_conflict = merge(base, preferred, other)
    if not base or (path.suffix == ".yaml" and not _is_valid_yaml(merged)):
        return preferred, True
    return merged, has_conflict


def _keys(text: str) -> set[str]:
    """Those of a unit, a file of variables or a pod's environment, in any spelling."""
    return {
        *re.findall(r"(?m)^[ \t]*(?:export +)?(\w+)[ \t]*=", text),
        *re.findall(r"""(?m)^[^#\n]*\bname: +["']?(RAFTKV_\w+)""", text),
    }


def _without_keys(text: str, keys: set[str]) -> str:
    """A new line of ours must not override a setting that the operator has added. But a move changes whom to join."""
    keys = keys - {"RAFTKV_JOIN"}
    return _GENERATED_SETTING.sub(lambda found: "" if (found[1] or found[2]) in keys else found[0], text)


def _is_valid_yaml(text: str) -> bool:
    """PyYAML accepts a key that occurs twice, but Compose and Kubernetes do not."""

    def has_unique_keys(node: yaml.Node) -> bool:
        if isinstance(node, yaml.MappingNode):
            values = {str(key.value): value for key, value in node.value}
            return len(values) == len(node.value) and all(map(has_unique_keys, values.values()))
        return not isinstance(node, yaml.SequenceNode) or all(map(has_unique_keys, node.value))

    try:
        return all(map(has_unique_keys, yaml.compose_all(text)))
    except yaml.YAMLError:
        return False
