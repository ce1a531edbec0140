"""Finds and builds the programs of other projects that the benchmarks run."""

import os
import re
import shutil
import subprocess
from pathlib import Path
from typing import Final

from benchmarks import ROOT

INSTALLED: Final = ROOT / ".venv-clients"
"""Where scripts/install_clients.sh puts programs."""
INSTALL: Final = "run scripts/install_clients.sh benchmarks"
_GO_PATH: Final = Path("/usr/share/gocode")
"""Where Debian puts the sources of Go libraries."""


def find_etcd() -> Path | None:
    """The etcd that scripts/install_clients.sh has installed for the benchmarks, or else the one in PATH."""
    found = shutil.which(INSTALLED / "etcd-3.5/etcd") or shutil.which("etcd")
    return Path(found) if found else None


def find_redis() -> str | None:
    return shutil.which("redis-server") or shutil.which(INSTALLED / "redis/bin/redis-server")


def etcd_version(program: Path) -> str:
    """Raises RuntimeError if the program is no etcd 3.5 or newer."""
    fix = f"name etcd 3.5 or newer with --etcd, or {INSTALL}"
    try:
        said = subprocess.run([program, "--version"], capture_output=True, text=True, check=False).stdout
    except OSError as error:
        raise RuntimeError(f"{program} can't be run ({error.strerror}): {fix}") from None
    found = re.search(r"etcd Version: ((\d+)\.(\d+)\S*)", said)
    if not found or (int(found[2]), int(found[3])) < (3, 5):
        raise RuntimeError(f"{program} is {f'etcd {found[1]}' if found else 'no etcd'}: {fix}")
    return found[1]


def has_go_client() -> bool:
    return shutil.which("go") is not None and (_GO_PATH / "src/go.etcd.io/etcd/clientv3").is_dir()


def build_generator() -> Path:
    """Build etcd_load.go, unless the program is current. Raises RuntimeError."""
    program = INSTALLED / "etcd_load"
    INSTALLED.mkdir(exist_ok=True)
    settings = {"GO111MODULE": "off", "GOPATH": str(_GO_PATH), "GOCACHE": str(INSTALLED / "go-cache"), "GOFLAGS": ""}
    command = ["go", "build", "-o", str(program), "etcd_load.go"]
    built = subprocess.run(
        command, env=os.environ | settings, cwd=ROOT / "benchmarks", capture_output=True, text=True, check=False
    )
    if built.returncode:
        raise RuntimeError(f"etcd_load.go can't be built: {' '.join(built.stderr.split())}")
    return program
