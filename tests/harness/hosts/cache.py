"""Builds the hosts' system and raftkv's installations for them, and keeps these in ~/.cache/raftkv/hosts.

A host's disk is an overlay of four cached layers: Debian, Python, a venv with the dependencies, and raftkv. So a change
of the source costs one wheel and one run of pip, however many hosts there are.
"""

import fcntl
import hashlib
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import time
import zipfile
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from tests.support.releases import LAST_RELEASE, ROOT, program_of

HERE = Path(__file__).parent
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "raftkv/hosts"
APT = "apt-get", "-qq", "-o", "DPkg::Lock::Timeout=600"
PYTHON = "3.15"
"""The version that the hosts have beside Debian's older one."""
PYTHON_LINK = f"/usr/local/bin/python{PYTHON}"
_TOOLS = {"mmdebstrap": "mmdebstrap", "systemd-nspawn": "systemd-container", "ip": "iproute2", "ssh": "openssh-client"}
_SOURCES = (
    "raftkv",
    "deploy",
    "scripts/package/build_backend.py",
    "scripts/package/description.py",
    "pyproject.toml",
    "setup.py",
)
_UNUSED_SECONDS_MAX = 14 * 86400


class NoHosts(Exception):
    """This machine can't run test hosts."""


def execute(*command, error=AssertionError):
    done = subprocess.run(command, input="", capture_output=True, text=True, check=False, umask=0o022)
    if done.returncode:
        raise error(f"{' '.join(map(str, command))}: {(done.stdout + done.stderr)[-2000:].strip()}")
    return done.stdout


def cached(name, inputs, build):
    """The directory that `build(directory)` has filled for these inputs, in this run or in another."""
    place = CACHE / f"{name}-{hashlib.sha256(repr(inputs).encode()).hexdigest()[:12]}"
    CACHE.mkdir(0o700, parents=True, exist_ok=True)
    with place.with_suffix(".lock").open("w") as lock:  # its time is that of the last use
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not place.exists():
            _remove_unused(name)
            partial = place.with_suffix(".partial")
            execute("rm", "-rf", "--one-file-system", partial)
            execute("mkdir", partial)
            build(partial)
            partial.rename(place)
    return place


def _remove_unused(name):
    for lock in CACHE.glob(f"{name}-*.lock"):
        if time.time() - lock.stat().st_mtime > _UNUSED_SECONDS_MAX:
            execute("rm", "-rf", "--one-file-system", lock.with_suffix(""), lock.with_suffix(".partial"), lock)


def install_missing(tools):
    """Install Debian's package of each program that is not on PATH. `tools` maps programs to their packages."""
    if packages := [package for tool, package in tools.items() if not shutil.which(tool)]:
        execute(*APT, "update", error=NoHosts)
        execute(*APT, "install", "--no-install-recommends", *packages, error=NoHosts)


def install_tools():
    if sys.platform != "linux" or os.geteuid() != 0 or not shutil.which("apt-get"):
        raise NoHosts("test hosts need root on Debian")
    install_missing(_TOOLS)


@cache
def base():
    """The layers of a host without raftkv. The uppermost comes first."""

    def add_python(place):
        link = place / PYTHON_LINK.lstrip("/")
        execute("mkdir", "-p", link.parent, place / "usr/local/lib")
        execute("cp", "-a", python, place / "usr/local/lib/conda")
        link.symlink_to(f"../lib/conda/bin/{link.name}")

    script = HERE / "base.sh"
    python = conda_python(PYTHON)
    debian = cached("base", script.read_text(), lambda place: execute(script, place, error=NoHosts))
    return cached("interpreter", python, add_python), debian


@dataclass(frozen=True)
class Program:
    """One version of raftkv, as plain Python."""

    source: Path
    wheel: Path
    layers: tuple[Path, ...]
    """On top of the base, they give /opt/raftkv. The uppermost comes first."""


@cache
def this_tree():
    """With the changes that are not committed."""
    listed = execute("git", "-C", ROOT, "ls-files", "-z", "--cached", "--others", "--exclude-standard", *_SOURCES)
    names = sorted(name for name in listed.split("\0") if name and (ROOT / name).exists())

    def copy(source):
        source.mkdir()
        execute("env", "-C", ROOT, "cp", "-a", "--parents", *names, "README.md", "LICENSE", source)

    return _program([(name, (ROOT / name).read_bytes()) for name in names if (ROOT / name).is_file()], copy)


@cache
def release(commit=LAST_RELEASE):
    return _program(commit, lambda source: program_of(commit, source))


@cache
def conda_python(version):
    """A Python from conda-forge, which also runs at another path."""
    if not shutil.which("micromamba"):
        raise NoHosts("test hosts need micromamba, which installs their Python")
    create = "micromamba", "create", "-qy", "-c", "conda-forge", f"python={version}", "--prefix"
    return cached("python", version, lambda place: execute(*create, place / "env", error=NoHosts)) / "env"


def offer_python_to_uv(share):
    """Put uv into the hosts' shared folder, with a Python that it installs by the list /mnt/share/pythons.json."""

    def pack(place):
        execute("tar", "-C", python.parent, "-I", "gzip -1", "-cf", place / "python.tar.gz", python.name)

    python = conda_python(PYTHON)
    shutil.copy(cached("archive", python, pack) / "python.tar.gz", share)
    shutil.copy(Path(sys.executable).with_name("uv"), share)
    major, minor, patch = map(int, execute(python / "bin/python3", "--version").split()[1].split("."))
    download = {
        "name": "cpython",
        "arch": {"family": platform.machine()},
        "os": "linux",
        "libc": "gnu",
        "major": major,
        "minor": minor,
        "patch": patch,
        "url": "file:///mnt/share/python.tar.gz",
    }
    (share / "pythons.json").write_text(json.dumps({"python": download}))


def dependencies(program, python):
    """A directory with the wheels that the program needs on this version of Python."""

    def download(place):
        _pip("download", "--python-version", python, "--only-binary", ":all:", "--dest", place, program.wheel)
        (place / program.wheel.name).unlink()

    return cached("dependencies", (python, _requirements(program.wheel)), download)


def _pip(*arguments):
    execute("env", "RAFTKV_COMPILE=no", sys.executable, "-m", "pip", "--disable-pip-version-check", *arguments)


def _program(inputs, unpack):
    def build_wheel(place):
        unpack(place / "source")
        _pip("wheel", "--no-deps", "--wheel-dir", place, place / "source")

    def install_dependencies(place):
        _pip("download", "--python-version", PYTHON, "--only-binary", ":all:", "--dest", place, wheel)
        (place / wheel.name).unlink()
        _layer(place, f"{PYTHON_LINK} -m venv /opt/raftkv && {install}", *base())

    def install_raftkv(place):
        shutil.copy(wheel, place)
        _layer(place, install, venv, *base())

    install = "/opt/raftkv/bin/pip install --no-cache-dir --no-index /mnt/*.whl"
    [wheel] = cached("wheel", inputs, build_wheel).glob("*.whl")
    venv = cached("venv", (base(), _requirements(wheel)), install_dependencies) / "layer"
    own = cached("raftkv", (venv, wheel), install_raftkv) / "layer"
    return Program(wheel.parent / "source", wheel, (own, venv))


def _requirements(wheel):
    with zipfile.ZipFile(wheel) as archive:
        [metadata] = (archive.read(name).decode() for name in archive.namelist() if name.endswith("/METADATA"))
    return re.findall("^Requires-Dist: (?!.*extra ==)(.*)", metadata, re.M)


def _layer(place, command, *lower):
    """Run the command on these layers, with `place` as /mnt. Its changes go to `place`/layer."""
    script = """cd "$0"; mkdir layer work top
        mount -t overlay -o "lowerdir=$1,upperdir=layer,workdir=work" none top
        mount --bind . top/mnt && exec env -i PATH=/usr/sbin:/usr/bin chroot top sh -c "$2" """
    execute("unshare", "--mount", "--net", "sh", "-ec", script, place, ":".join(map(str, lower)), command)
