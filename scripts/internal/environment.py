"""Makes .venv and installs the dependencies of the nodes or of the tests.

`ensure_environment` in lib.sh calls it when the stamp in .venv is not the expected one. If two scripts start at the
same time, the second waits for the first. The stamp is written last, so that an interrupted run is repeated. While
.venv itself is being made, the lock file says so, because a half-made one looks complete: its pip can be imported but
not run.

An environment that the user has made is used if its Python works and is new enough. It is never deleted.

Runs with a Python that the package supports, and needs no packages.
"""

import quietly  # before the rest

# isort: split
import fcntl
import importlib.util
import os
import platform
import re
import shutil
import subprocess
import sys
from itertools import count
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
ENVIRONMENT = ROOT / ".venv"
PYTHON = ENVIRONMENT / "bin" / "python"
BASE_PYTHON = os.path.realpath(sys.executable) if sys.prefix != sys.base_prefix else sys.executable
"""This script may run in the environment that it replaces."""
OWN_MARKER = ENVIRONMENT / "made-by-raftkv"
NOTICE = ENVIRONMENT / "installed-notice"
"""lib.sh prints this file before each run of the tests."""
CONSTRAINTS = ROOT / "constraints.txt"

PURPOSES = ["run", "test", "ci"]
"""Each needs also the packages of those before it. All but the first are extras of the package."""


class PipError(Exception):
    """pip has failed. The message has its last error, and the file with its output."""


def main(purpose: str, stamp: str = "") -> None:
    """Install the dependencies of the package, and those of a purpose. The purpose "discard" gives up .venv instead."""
    with (ROOT / ".venv.lock").open("a+") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if purpose == "discard":
            _discard()
            return
        lock.seek(0)
        is_usable = not lock.read() and _succeeds(PYTHON, "-c", "import sys; sys.exit(sys.version_info < (3, 15))")
        if is_usable and _installed(purpose) == stamp:
            return
        if not is_usable:
            _require_venv_module()
            _discard()
            lock.write("unfinished\n")
            lock.flush()
            _make()
            lock.truncate(0)
        elif not _succeeds(PYTHON, "-m", "pip", "--version"):
            say("adding pip to .venv")
            _add_pip()
        for each in PURPOSES[PURPOSES.index(purpose) :]:  # their versions may change now
            (ENVIRONMENT / f"installed-{each}").unlink(missing_ok=True)
        _install(purpose)
        for each in PURPOSES[: PURPOSES.index(purpose) + 1]:
            (ENVIRONMENT / f"installed-{each}").write_text(stamp + "\n")


def _installed(purpose: str) -> str:
    try:
        return (ENVIRONMENT / f"installed-{purpose}").read_text().strip()
    except OSError:
        return ""


# ---- the environment -------------------------------------------------------------------------------------------------


def _require_venv_module() -> None:
    if importlib.util.find_spec("venv") is None or importlib.util.find_spec("ensurepip") is None:
        die(
            f"Python {platform.python_version()} at {sys.executable} cannot make environments: install its venv module "
            f"(Debian and Ubuntu: apt install python3.{sys.version_info.minor}-venv), "
            "or name another Python with PYTHON=..."
        )


def _discard() -> None:
    """Empty .venv if this script has made it, and rename it otherwise.

    The scripts of 1.6.0 left no marker. Their stamps prove nothing, since they also installed into users' environments.
    """
    if OWN_MARKER.exists() and not ENVIRONMENT.is_symlink():
        for path in {*ENVIRONMENT.iterdir()} - {OWN_MARKER}:  # the directory itself may be a mount point
            if path.is_dir() and not path.is_symlink():
                shutil.rmtree(path)
            else:
                path.unlink()
    elif ENVIRONMENT.is_symlink() or ENVIRONMENT.is_file() or any(ENVIRONMENT.glob("*")):
        names = (ROOT / f".venv-old-{number}" for number in count(1))
        kept = ENVIRONMENT.rename(next(name for name in names if not os.path.lexists(name)))
        say(f"cannot use .venv, so it is renamed to {kept.name}: delete that if you need nothing in it")


def _make() -> None:
    say(f"making .venv with Python {platform.python_version()}")
    ENVIRONMENT.mkdir(exist_ok=True)
    OWN_MARKER.write_text("The scripts of raftkv have made this environment, and replace it if it stops working.\n")
    _run(BASE_PYTHON, "-m", "venv", "--without-pip", str(ENVIRONMENT))
    _add_pip()


def _add_pip() -> None:
    # The newest pip chooses versions in half the time. If this Python has a pip, that installs it in a second.
    options = ["--disable-pip-version-check", "--no-input", "--retries", "0", "--ignore-installed"]
    if not (
        _succeeds(BASE_PYTHON, "-m", "pip", "--python", PYTHON, "install", *options, "pip")
        or _succeeds(PYTHON, "-Im", "ensurepip", "--upgrade", "--default-pip")
        or _succeeds("uv", "pip", "install", "--python", PYTHON, "pip")  # Debian's Python may lack both of the above
    ):
        die(f"cannot add pip to .venv: `{PYTHON} -m ensurepip` says why; or rename .venv to get a new one")


def _succeeds(*command: str | Path) -> bool:
    try:
        return subprocess.run(command, capture_output=True, check=False).returncode == 0
    except OSError:
        return False


def _run(*command: str) -> None:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        lines = (done.stderr or done.stdout).strip().splitlines() or ["it says nothing"]
        die(f"cannot make {ENVIRONMENT}: {lines[-1]}")


# ---- the packages ----------------------------------------------------------------------------------------------------


def _install(purpose: str) -> None:
    say(f"installing what the {'nodes' if purpose == 'run' else 'tests'} need into .venv (first run only)")
    if purpose == "run":
        _pip("--editable", str(ROOT))
        return
    NOTICE.unlink(missing_ok=True)
    package = ["--no-compile", "--editable", f"{ROOT}[{purpose}]"]
    # Python compiles what tests import, and the package meanwhile: pip keeps only one processor busy.
    with subprocess.Popen([PYTHON, "-m", "compileall", "-qq", "raftkv"], cwd=ROOT):
        if os.environ.get("UNPINNED") == "1":
            _pip("--upgrade", "--upgrade-strategy=eager", *package)
            return
        try:
            # Unlike the option, the variable does no harm to an old pip. A URL has no spaces, at which pip would split.
            _pip("--constraint", str(CONSTRAINTS), "pip", *package, PIP_BUILD_CONSTRAINT=CONSTRAINTS.as_uri())
        except PipError as error:
            say(f"the versions of constraints.txt cannot be installed: {error}")
            say("trying the ranges of pyproject.toml")
            _pip(*package)
            NOTICE.write_text(".venv lacks the versions of constraints.txt; to try again, delete .venv/installed-*\n")


def _pip(*requirements: str, **variables: str) -> None:
    """Install the requirements with these environment variables, and print a line for each package."""
    command = [str(PYTHON), "-m", "pip", "install", "--disable-pip-version-check", "--no-input", *requirements]
    wheel = re.compile(r"\s*(?:Using cached|Downloading|Processing) (?:\S*/)?([\w.]+-[\w.+!]+?)-\S*whl(?!\.metadata)")
    output: list[str] = []
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, cwd=ROOT, env=os.environ | variables
    ) as pip:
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
        # pip reports a pin that does not exist as a conflict, and its last line names no package.
        errors += [f"no solution with {pin}" for pin in re.findall(r"\(constraint\) ([^\s;]+)", "\n".join(output))]
        raise PipError(f"{errors[-1]} (all that it said: {log})")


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
    except PipError as e:
        die(f"pip cannot install the dependencies: {e}")
    except OSError as e:
        sys.exit(f"environment: {e.filename or ENVIRONMENT}: {e.strerror}")
