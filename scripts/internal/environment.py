"""Makes .venv and installs the dependencies of the nodes or of the tests.

`ensure_environment` in lib.sh calls it when the stamp in .venv is not the expected one. If two scripts start at the
same time, the second waits for the first. The stamp is written last, so that an interrupted run is repeated. While
.venv itself is being made, the lock file says so, because a half-made one looks complete: its pip can be imported but
not run.

Runs with any Python >= 3.10, and needs no packages.
"""

from __future__ import annotations

import quietly  # before the rest

# isort: split
import fcntl
import importlib.util
import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
ENVIRONMENT = ROOT / ".venv"
PYTHON = ENVIRONMENT / "bin" / "python"


PURPOSES = ["run", "test", "ci"]
"""Each needs also the packages of those before it. All but the first are extras of the package."""


def main(purpose: str, stamp: str) -> None:
    """Install the dependencies of the package, and those of a purpose."""
    with (ROOT / ".venv.lock").open("a+") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if _installed(purpose) == stamp:
            return
        lock.seek(0)
        if lock.read() or not _works():
            lock.write("unfinished\n")
            lock.flush()
            _make()
            lock.truncate(0)
        say(f"installing what the {'nodes' if purpose == 'run' else 'tests'} need into .venv (first run only)")
        _pip("pip>=22.3")  # the first that can do all that is asked of it here
        if purpose == "run":
            _pip("--editable", str(ROOT))
        else:
            # Python compiles what tests import, and the package meanwhile: pip keeps only one processor busy.
            with subprocess.Popen([PYTHON, "-m", "compileall", "-qq", "raftkv"], cwd=ROOT):
                _pip("--no-compile", "--editable", f"{ROOT}[{purpose}]")
        for each in PURPOSES[: PURPOSES.index(purpose) + 1]:
            (ENVIRONMENT / f"installed-{each}").write_text(stamp + "\n")


def _installed(purpose: str) -> str:
    try:
        return (ENVIRONMENT / f"installed-{purpose}").read_text().strip()
    except OSError:
        return ""


def _works() -> bool:
    """Whether .venv has a Python that starts, is new enough and has pip."""
    check = "import pip, sys; sys.exit(sys.version_info < (3, 10))"
    try:
        return subprocess.run([PYTHON, "-c", check], capture_output=True, check=False).returncode == 0
    except OSError:
        return False


def _make() -> None:
    version = ".".join(map(str, sys.version_info[:3]))
    if importlib.util.find_spec("venv") is None or importlib.util.find_spec("ensurepip") is None:
        die(
            f"Python {version} at {sys.executable} cannot make environments: install its venv module "
            "(Debian and Ubuntu: apt install python3-venv), or name another Python with PYTHON=..."
        )
    say(f"making .venv with Python {version}")
    _run(sys.executable, "-m", "venv", "--clear", "--without-pip", str(ENVIRONMENT))
    # The newest pip chooses versions in half the time. If this Python has a pip, that installs it in a second.
    words = ["--python", str(PYTHON), "install", "--disable-pip-version-check", "--no-input", "--retries", "0", "pip"]
    if subprocess.run([sys.executable, "-m", "pip", *words], capture_output=True, check=False).returncode != 0:
        _run(str(PYTHON), "-Im", "ensurepip", "--upgrade", "--default-pip")


def _run(*command: str) -> None:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        lines = (done.stderr or done.stdout).strip().splitlines() or ["it says nothing"]
        die(f"cannot make {ENVIRONMENT}: {lines[-1]}")


def _pip(*requirements: str) -> None:
    """Install the requirements, and print a line for each package."""
    command = [str(PYTHON), "-m", "pip", "install", "--disable-pip-version-check", "--no-input", *requirements]
    wheel = re.compile(r"\s*(?:Using cached|Downloading|Processing) (?:\S*/)?([\w.]+-[\w.+!]+?)-\S*whl(?!\.metadata)")
    output: list[str] = []
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, cwd=ROOT) as pip:
        assert pip.stdout is not None
        for line in pip.stdout:
            output.append(line.strip())
            if match := wheel.match(line):
                say("  " + match[1])
            elif line.startswith("Installing collected packages"):
                say("  unpacking them")
    if pip.returncode != 0:
        log = ENVIRONMENT / "pip.log"
        log.write_text("\n".join(output) + "\n")
        errors = [line.removeprefix("ERROR: ") for line in output if line.startswith("ERROR")] or output[-1:]
        die(f"pip cannot install the dependencies: {errors[-1]} (all that it said: {log})")


def say(line: str) -> None:
    """Print to stderr: stdout belongs to the script that needs the environment."""
    print(line, file=sys.stderr, flush=True)


def die(line: str) -> None:
    """End with one line that says what is wrong and how to fix it."""
    sys.exit(f"environment: {line}")


if __name__ == "__main__":
    try:
        quietly.from_now_on_raise()
        main(*sys.argv[1:])
    except KeyboardInterrupt:
        sys.exit("environment: interrupted; the next run goes on")
    except OSError as e:
        sys.exit(f"environment: {e.filename or ENVIRONMENT}: {e.strerror}")
