"""Reads the wheels that `raftkv apply --package` installs, and tells which of them fit a machine's Python."""

import io
import re
import zipfile
import zlib
from hashlib import sha256
from pathlib import Path
from typing import Final, NamedTuple

from raftkv.common.protocol.versions import version_key
from raftkv.common.system.text_file import read_limited
from raftkv.tools.console.arguments import WrongUsage
from raftkv.tools.deploy.scripts.inspect_python import content_digest, project_name

RAFTKV: Final = "raftkv"
_MAX_WHEEL_BYTES: Final = 256 << 20
_FILE_NAME: Final = re.compile(r"([\w.]+)-(\d[\w.+!]*)(?:-\d[\w.]*)?-([\w.]+)-([\w.]+)-([\w.]+)\.whl", re.ASCII)


class Python(NamedTuple):
    """An interpreter on a machine, as scripts/inspect_python.py describes it."""

    path: str
    minor: int
    abi: str
    machine: str
    glibc: str
    """The version of glibc; empty with another C library."""
    has_venv: bool

    def __str__(self) -> str:
        return f"Python 3.{self.minor} on {self.machine}" + (f" with glibc {self.glibc}" if self.glibc else "")


class Wheel(NamedTuple):
    """A wheel file, with the parts of its name and the digest of what it installs."""

    file_name: str
    project: str
    version: str
    interpreters: list[str]
    abis: list[str]
    platforms: list[str]
    requires: list[str]
    """The projects that it needs on every platform."""
    oldest_minor: int
    """The oldest Python that its `Requires-Python` allows: 15 for 3.15."""
    digest: str
    content: bytes

    def fits(self, python: Python) -> bool:
        """Return whether the wheel's compatibility tags (PEP 425, PEP 600) allow this interpreter."""
        minors = range(python.minor + 1)
        supported = {(each, "none") for each in ("py3", f"cp3{python.minor}", *(f"py3{minor}" for minor in minors))}
        supported.add((f"cp3{python.minor}", python.abi))
        supported |= {(f"cp3{minor}", "abi3t" if "t" in python.abi else "abi3") for minor in minors}
        has_abi = any((each, abi) in supported for each in self.interpreters for abi in self.abis)
        return has_abi and any(_fits_platform(each, python) for each in self.platforms)


class Package(NamedTuple):
    """One version of raftkv, possibly with its dependencies, and possibly for several Pythons."""

    version: str
    wheels: tuple[Wheel, ...]
    is_complete: bool
    """Whether it has the dependencies, so that pip needs no index."""

    @property
    def name(self) -> str:
        """The name of an environment with these wheels, which depends only on their contents."""
        digests = "".join(sorted({f"{each.project} {each.digest}" for each in self.wheels}))
        return f"{self.version}-{sha256(digests.encode()).hexdigest()[:12]}"

    def for_python(self, python: Python) -> Package:
        """Return the package without the wheels that this interpreter cannot use."""
        return self._replace(wheels=tuple(each for each in self.wheels if each.fits(python)))

    def preferred_wheels(self) -> dict[str, Wheel]:
        """Return for each project the wheel that pip prefers: the newest, and among those the most specific."""

        def rank(wheel: Wheel) -> tuple[object, ...]:
            glibc = max(version_key(each.removeprefix("manylinux_")) for each in wheel.platforms)
            is_exact = wheel.abis[0].startswith("cp")
            return version_key(wheel.version), wheel.platforms != ["any"], is_exact, len(wheel.interpreters[0]), glibc

        return {each.project: each for each in sorted(self.wheels, key=rank)}

    def misfits(self, python: Python) -> list[Wheel]:
        """Return one wheel for each project that has no wheel for this interpreter."""
        fitting = self.for_python(python).preferred_wheels()
        return [wheel for project, wheel in sorted(self.preferred_wheels().items()) if project not in fitting]

    def required_misfits(self, python: Python) -> list[Wheel]:
        """Return those of the `misfits` without which raftkv certainly cannot be installed."""
        required = RAFTKV, *self.preferred_wheels()[RAFTKV].requires
        return [each for each in self.misfits(python) if each.project in required]


def read_package(path: Path) -> Package:
    """Read a wheel, or a directory of wheels. Raises WrongUsage."""
    try:
        paths = sorted(path.glob("*.whl")) if path.is_dir() else [path]
        files = {each: read_limited(each, _MAX_WHEEL_BYTES) for each in paths}
    except OSError as error:
        raise WrongUsage(f"{error.filename}: {error.strerror}; give a wheel, or a directory of wheels") from None
    names = {each: found for each in files if (found := _FILE_NAME.fullmatch(each.name)) and each.name[0] != "."}
    own = [found[2] for found in names.values() if found[1] == RAFTKV]
    if not own:
        raise WrongUsage(f"{path} has no wheel of raftkv; `pip wheel --no-deps .` in a clone builds one")
    if len(versions := sorted({*own}, key=version_key)) > 1:
        raise WrongUsage(f"{path} has raftkv {' and '.join(versions)}; keep only one version there")
    wheels = tuple(_read_wheel(each, found, files[each]) for each, found in names.items())
    return Package(own[0], wheels, len(wheels) > len(own))


def _read_wheel(path: Path, name: re.Match[str], content: bytes) -> Wheel:
    try:
        with zipfile.ZipFile(io.BytesIO(content)) as archive:
            digest = content_digest(files := archive.namelist(), archive.read)
            metadata = b"".join(archive.read(each) for each in files if each.endswith(".dist-info/METADATA"))
    except zipfile.BadZipFile, zlib.error, EOFError, RuntimeError, ValueError:
        raise WrongUsage(f"{path} is damaged; copy or build it again") from None
    requires = [project_name(each.decode()) for each in re.findall(rb"(?m)^Requires-Dist: ([\w.-]+)[^;\n]*$", metadata)]
    interpreters, abis, platforms = (each.split(".") for each in name.groups()[2:])
    oldest = re.search(rb"(?m)^Requires-Python:.*>= *3\.(\d+)", metadata)
    minor = int(oldest[1]) if oldest else 0
    project = project_name(name[1])
    return Wheel(path.name, project, name[2], interpreters, abis, platforms, requires, minor, digest, content)


def _fits_platform(tag: str, python: Python) -> bool:
    if not (found := re.fullmatch(rf"(many|musl|)linux(?:_(\d+_\d+)|\d*)_{re.escape(python.machine)}", tag)):
        return tag == "any"
    if found[1] == "many":
        return version_key(python.glibc) >= version_key(found[2] or "2.17")
    return not (found[1] == "musl" and python.glibc)
