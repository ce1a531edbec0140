"""Ports for tests are locked, with a single file."""

import fcntl
import os
import subprocess
import sys
from pathlib import Path

from tests.support import ports
from tests.support.copies import ROOT
from tests.support.ports import free_port


def test_all_ports_together_take_one_descriptor() -> None:
    free_port()
    descriptors = Path("/proc/self/fd" if os.path.isdir("/proc/self/fd") else "/dev/fd")
    before = len(list(descriptors.iterdir()))
    fifty = [free_port() for _ in range(50)]
    assert len(list(descriptors.iterdir())) == before
    assert len(set(fifty)) == 50


def test_another_process_does_not_get_the_same_port() -> None:
    port, free = free_port(), free_port()
    take = "import sys; from tests.support import ports; print([ports._take_port(int(p)) for p in sys.argv[1:]])"

    def tried() -> str:
        command = [sys.executable, "-c", take, str(port), str(free)]
        return subprocess.run(command, capture_output=True, text=True, cwd=ROOT, check=True).stdout.strip()

    assert tried() == "[False, False]"
    fcntl.lockf(ports._port_locks(), fcntl.LOCK_UN, 1, free)
    assert tried() == "[False, True]"
