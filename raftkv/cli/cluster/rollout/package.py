"""Reads the wheels that `raftkv apply --package` installs."""

from __future__ import annotations

import re
import zipfile
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

from raftkv.cli.arguments import WrongUsage


class Package(NamedTuple):
    version: str
    name: str
    """Of its environment on a machine. Two builds of one version differ in it."""
    wheels: dict[str, bytes]
    is_complete: bool
    """Whether it has the dependencies, so that pip needs no index."""


def read_package(path: Path) -> Package:
    """Raises WrongUsage."""
    try:
        files = sorted(path.glob("*.whl")) if path.is_dir() else [path]
        wheels = {each.name: each.read_bytes() for each in files}
    except OSError as error:
        raise WrongUsage(f"{error.filename}: {error.strerror}; give a wheel, or a directory of wheels") from None
    own = [found[1] for name in wheels if (found := re.fullmatch(r"raftkv-(\d[\w.+]*)-[\w.-]+\.whl", name, re.ASCII))]
    if not own:
        raise WrongUsage(f"{path} has no wheel of raftkv; `pip wheel --no-deps .` in a clone builds one")
    if len({*own}) > 1:
        raise WrongUsage(f"{path} has raftkv {' and '.join(sorted({*own}))}; keep only one version there")
    for each in files:
        if not zipfile.is_zipfile(each):
            raise WrongUsage(f"{each} is damaged; copy or build it again")
    digest = sha256(b"".join(sha256(each).digest() for each in wheels.values())).hexdigest()
    return Package(own[0], f"{own[0]}-{digest[:12]}", wheels, len(wheels) > len(own))
