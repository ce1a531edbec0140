"""Runs a function in a process whose wall clock it can step. The machine's clock is not touched."""

import os
import platform
import shutil
import struct
import subprocess
import sys
import threading
import time
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.copies import ROOT
from tests.support.processes import run

_OFFSET = struct.Struct("q")

needs_preloading = pytest.mark.skipif(
    platform.libc_ver()[0] != "glibc" or not shutil.which("cc"), reason="needs glibc and a C compiler"
)
in_both_directions = pytest.mark.parametrize("step_s", [-3600, 3600], ids=["back", "forward"])


def run_with_own_clock(directory, function, step_s):
    """Call `function(step_s)` in a new process, which shares its wall clock with its children."""
    library = directory / "wall_clock.so"
    subprocess.run(["cc", "-shared", "-fPIC", Path(__file__).with_suffix(".c"), "-o", library], check=True)
    offset = directory / "offset"
    offset.write_bytes(_OFFSET.pack(0))
    env = {**os.environ, "LD_PRELOAD": str(library), "CLOCK_OFFSET_FILE": str(offset), "PYTHONPATH": str(ROOT)}
    program = f"from {function.__module__} import {function.__name__} as function; function({step_s})"
    done = run([sys.executable, "-c", program], directory, 200, env=env)
    assert done.status == 0, done


def step_clock(seconds):
    before = time.time() - time.monotonic()
    with open(os.environ["CLOCK_OFFSET_FILE"], "r+b", buffering=0) as file:
        [offset] = _OFFSET.unpack(file.read())
        file.seek(0)
        file.write(_OFFSET.pack(offset + seconds))
    assert time.time() - time.monotonic() - before == pytest.approx(seconds, abs=60)


@contextmanager
def stepping_clock(seconds):
    """Step the clock 20 times a second, so that a step falls into each longer wait."""

    def keep_stepping():
        while not has_ended:
            step_clock(seconds)
            time.sleep(0.05)

    has_ended = False
    thread = threading.Thread(target=keep_stepping, daemon=True)
    thread.start()
    try:
        yield
    finally:
        has_ended = True
        thread.join()
