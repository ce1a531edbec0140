"""Runs Prometheus' promtool, which checks metrics and alert rules. scripts/install_clients.sh installs it."""

import shutil
import subprocess
from pathlib import Path

import pytest

_INSTALLED = Path(__file__).resolve().parents[2] / ".venv-clients" / "promtool"
PROMTOOL = shutil.which("promtool") or (str(_INSTALLED) if _INSTALLED.exists() else "")

needs_promtool = pytest.mark.skipif(not PROMTOOL, reason="promtool is not installed: scripts/install_clients.sh")


def promtool(*arguments: str | Path, text: str = "") -> tuple[int, str]:
    """Return the exit status and all output."""
    done = subprocess.run([PROMTOOL, *arguments], input=text, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout + done.stderr
