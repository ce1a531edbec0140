"""Prints, as JSON, the Pythons of this machine and the contents of raftkv's environments, for `raftkv apply`.

    inspect_python.py ENVIRONMENT... -- PYTHON...

It must work when raftkv does not. So it imports only the standard library, and runs on Python 3.7 or later.
"""

from __future__ import annotations

import csv
import json
import re
import subprocess
import sys
from hashlib import sha256
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

TIMEOUT_S = 60
_DESCRIBE = """
import importlib.util, json, platform, sys
print(json.dumps({
    "minor": sys.version_info[1],
    "abi": "cp3%d%s" % (sys.version_info[1], sys.abiflags),
    "machine": platform.machine(),
    "glibc": platform.libc_ver()[1] if platform.libc_ver()[0] == "glibc" else "",
    "has_venv": all(importlib.util.find_spec(each) for each in ("venv", "ensurepip")),
}))
"""


def project_name(name: str) -> str:
    """Return the normalized name of a project (PEP 503)."""
    return re.sub(r"[-_.]+", "-", name).lower()


def content_digest(names: Iterable[str], read: Callable[[str], bytes]) -> str:
    """Return a digest of a project's code and requirements, which is the same for a wheel and for its installation.

    It leaves out what differs between two builds of one source: timestamps, compression, and the other metadata.
    """
    parts = []
    for name in names:
        installed = re.sub(r"^[^/]+\.data/(purelib|platlib)/", "", name)
        if re.fullmatch(r"[^/]+\.dist-info/METADATA", name):
            lines = re.findall(rb"(?m)^(?:Version|Requires-Dist):.*", read(name))
            parts += [repr(sorted(re.findall(rb"[\w.]+|[<>=!~]+", line))) for line in lines]
        elif not re.match(r"([^/]+\.(dist-info|data)|\.\.)/", installed) and not name.endswith(("/", ".pyc")):
            parts.append(f"{installed} {sha256(read(name)).hexdigest()}")
    return sha256("\n".join(sorted(parts)).encode()).hexdigest()


def _output_of(*command: str) -> bytes | None:
    try:
        return subprocess.run(command, capture_output=True, timeout=TIMEOUT_S, check=True).stdout
    except (OSError, subprocess.CalledProcessError):
        return None


def _describe_python(path: str) -> dict[str, Any] | None:
    output = _output_of(path, "-IBc", _DESCRIBE)
    return {"path": path, **json.loads(output.splitlines()[-1])} if output else None


def _installed_digest(info: Path) -> str:
    try:
        names = [row[0] for row in csv.reader((info / "RECORD").read_text("utf-8").splitlines()) if row]
        return content_digest(names, lambda name: (info.parent / name).read_bytes())
    except (OSError, ValueError):
        return ""


def _describe_environment(path: Path) -> dict[str, Any]:
    projects = {}
    for info in sorted(path.glob("lib*/python*/site-packages/*.dist-info")):
        name, _, version = info.stem.partition("-")
        if name != "pip" and project_name(name) not in projects:  # lib64 may be a link to lib
            projects[project_name(name)] = version, _installed_digest(info)
    runs = _output_of(str(path / "bin/raftkv-node"), "--version") is not None
    python = _describe_python(str(path / "bin/python3")) if runs else None
    return {"path": str(path), "python": python, "projects": projects}


def main(words: list[str]) -> None:
    """Print the report. An environment whose program does not run is reported without a Python."""
    split = words.index("--")
    try:
        environments = [_describe_environment(Path(each)) for each in dict.fromkeys(words[:split])]
        pythons = [*filter(None, map(_describe_python, dict.fromkeys(words[split + 1 :])))]
    except subprocess.TimeoutExpired as error:  # a timeout does not prove that the installation is broken
        sys.exit(f"{error.cmd[0]} did not respond within {TIMEOUT_S} s; repeat this when the machine is less busy")
    print(json.dumps({"environments": environments, "pythons": pythons}))


if __name__ == "__main__":
    main(sys.argv[1:])
