"""Linux namespaces for a run.

The nemesis restarts itself under `unshare`, with its own network, mounts and process ids. There each node gets a
network interface and a small disk, invisible from outside. When the first process ends, for whatever reason, the kernel
removes all processes, interfaces and mounts. This needs root, or a system that allows users namespaces and
/dev/net/tun.
"""

import functools
import os
import shutil
import subprocess
import sys
from collections.abc import Sequence
from typing import Final, NoReturn

_INSIDE: Final = "RAFTKV_NEMESIS_SANDBOX"
ENVIRONMENT: Final = {_INSIDE: "1"}
"""Tells a process that it runs inside a sandbox."""

_PROBE: Final = "mount -t tmpfs none /run && ip link set lo up && ip netns add probe && ip tuntap add dev t0 mode tun"
"""What the run will need inside."""


def is_inside() -> bool:
    return _INSIDE in os.environ


def command(words: Sequence[str]) -> list[str]:
    """The command that runs `words` in a sandbox, with ENVIRONMENT."""
    options = ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    if os.geteuid() != 0:
        options += ["--user", "--map-root-user"]
    return ["unshare", *options, "--", *words]


@functools.cache
def why_not() -> str:
    """Why a sandbox is impossible here; empty if it is possible."""
    missing = [program for program in ("unshare", "nsenter", "ip", "mount") if not shutil.which(program)]
    if missing:
        return f"{missing[0]} is not installed"
    probe = subprocess.run(command(["sh", "-c", _PROBE]), capture_output=True, text=True, check=False)
    if probe.returncode:
        lines = probe.stderr.strip().splitlines() or ["no reason given"]
        return f"this system does not allow it ({lines[-1]})"
    return ""


def enter(words: Sequence[str]) -> NoReturn:
    """Run `words` in a sandbox instead of this process."""
    sys.stdout.flush()
    os.execvpe("unshare", command(words), {**os.environ, **ENVIRONMENT})


def furnish() -> None:
    """Prepare the sandbox: an own /run for the names of network namespaces, and a loopback interface."""
    run("mount", "-t", "tmpfs", "none", "/run")
    run("ip", "link", "set", "lo", "up")


def run(*words: str) -> None:
    """Run a command that must succeed."""
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"{' '.join(words)}: {done.stderr.strip()}")
