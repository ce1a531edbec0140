"""Chooses the Python environment from which a machine runs the wheels of `--package`. It does no I/O.

Environments are compared by their contents, so it does not matter who has installed one, or under which name. None is
ever repaired in place, since a node may still run from it.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain, count
from typing import Final, NamedTuple

from raftkv.common.protocol.versions import version_key
from raftkv.tools.console.program import Failed
from raftkv.tools.deploy.rollout.package import RAFTKV, Package, Python

_PACKAGES: Final = "/opt/raftkv/packages/"


class Environment(NamedTuple):
    """A virtual environment with raftkv on a machine."""

    path: str
    python: Python | None
    """The environment's interpreter; None if its raftkv-node does not run."""
    projects: Mapping[str, Sequence[str]]
    """The version and the content digest of each installed project."""

    @property
    def name(self) -> str:
        """The name under which `apply` has installed it; empty for an installation by hand."""
        return self.path.removeprefix(_PACKAGES) if self.path.startswith(_PACKAGES) else ""

    @property
    def version(self) -> str:
        """The version of its raftkv; empty if that is missing."""
        return self.projects.get(RAFTKV, [""])[0]

    def differences(self, package: Package) -> dict[str, str]:
        """Describe each installed project that the package would replace. Wheels of other projects are ignored."""
        found = {}
        for project, wheel in package.preferred_wheels().items():
            version, digest = self.projects.get(project, ("", wheel.digest))
            if digest != wheel.digest:
                found[project] = _describe_change(project, version, wheel.version)
        return found

    def provides(self, package: Package) -> bool:
        """Return whether the environment works, and contains the package's wheels for its Python."""
        if self.python is None or self.version != package.version:
            return False
        usable = package.for_python(self.python)
        # An environment that was built from exactly these wheels always provides them. Its contents can differ from the
        # preferred wheels only because a requirement made pip choose an older wheel.
        is_built_from_them = self.name.partition("_")[0] == usable.name
        return RAFTKV in usable.preferred_wheels() and (is_built_from_them or not self.differences(usable))


class Target(NamedTuple):
    """The environment from which a machine should run its node."""

    name: str
    """The environment's name; empty if the machine keeps an installation that was made by hand."""
    version: str
    python: Python | None = None
    """The interpreter with which to build the environment, if it does not exist yet."""
    changes: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    is_repair: bool = False
    """Whether it replaces a broken environment that has the same raftkv."""


def choose_environment(package: Package, facts: Mapping[str, str]) -> Target:
    """Choose a machine's environment from the facts that the agent's `inspect` has reported.

    Raises Failed if the machine has no Python that the wheels fit.
    """
    report = json.loads(facts.get("inspection", "{}"))
    pythons = [Python(**each) for each in report.get("pythons", ())]
    environments = [
        Environment(each["path"], each["python"] and Python(**each["python"]), each["projects"])
        for each in report.get("environments", ())
    ]
    current = next((each for each in environments if each.path == facts.get("current")), None)
    if current and current.provides(package):
        return Target(current.name, package.version, current.python, (f"raftkv {package.version}",))
    for each in environments:
        if each.name and each.python and each.provides(package):
            return _replacing(current, each.name, package, each.python)
    try:
        python = _best_python(package, pythons, facts.get("python_installer", ""))
    except Failed:
        # The wheels fit no Python here, but they may have been built to repair another machine. If this machine already
        # runs the same raftkv, it keeps its installation, and the command does not fail.
        if current is None or current.python is None or current.version != package.version:
            raise
        if RAFTKV in current.differences(package.for_python(current.python)):
            raise
        warning = (
            f"keeps its installation of raftkv {current.version}, since the wheels do not fit its {current.python}"
        )
        return Target(current.name, package.version, current.python, warnings=(warning,))
    base = package.for_python(python).name
    taken = {each.name for each in environments}
    names = chain([base], (f"{base}_{number}" for number in count(2)))
    return _replacing(current, next(name for name in names if name not in taken), package, python)


def _best_python(package: Package, pythons: Sequence[Python], installer: str) -> Python:
    """Return the interpreter that the most wheels fit.

    In a tie the first one wins. The machine lists the node's own interpreter first, and then the system's.
    """
    oldest = package.preferred_wheels()[RAFTKV].oldest_minor
    usable = [each for each in pythons if each.minor >= oldest and each.has_venv]
    if not usable:
        found = ", ".join(dict.fromkeys(f"3.{each.minor}{' without venv' * (not each.has_venv)}" for each in pythons))
        raise Failed(
            f"it needs Python 3.{oldest} or later with venv, but has {found or 'none'}; "
            f"run there as root: {installer} 3.{oldest}"
        )
    python = min(usable, key=lambda each: (len(package.required_misfits(each)), len(package.misfits(each))))
    if misfits := package.required_misfits(python):
        raise Failed(
            f"it has {python}, but {misfits[0].file_name} is for another Python or platform. Add the wheels that "
            f"`python3.{python.minor} -m pip wheel -w wheels .` builds on such a machine. Or give --package only the "
            "plain wheel of raftkv, so that the machine downloads the dependencies"
        )
    return python


def _replacing(current: Environment | None, name: str, package: Package, python: Python) -> Target:
    if current is None or not current.version:
        return Target(name, package.version, python, (f"raftkv {package.version} on Python 3.{python.minor}",))
    differences = current.differences(package.for_python(python))
    is_downgrade = version_key(package.version) < version_key(current.version)
    warnings = (f"gets a downgrade from raftkv {current.version} to {package.version}",) * is_downgrade
    is_repair = current.python is None and RAFTKV not in differences
    return Target(name, package.version, python, (*_changes(current, differences, python),), warnings, is_repair)


def _changes(current: Environment, differences: Mapping[str, str], python: Python) -> Iterator[str]:
    yield differences.get(RAFTKV, f"raftkv {current.version} (unchanged)")
    if current.python is None:
        yield f"the installed program no longer runs, so it is rebuilt with Python 3.{python.minor}"
    elif current.python.minor != python.minor:
        yield f"Python 3.{current.python.minor} -> 3.{python.minor}"
    if others := [line for project, line in sorted(differences.items()) if project != RAFTKV]:
        yield f"dependencies: {', '.join(others)}"


def _describe_change(project: str, old: str, new: str) -> str:
    kind = "another build" if old == new else "downgrade" if version_key(new) < version_key(old) else "upgrade"
    return f"{project} {old} -> {new} ({kind})"
