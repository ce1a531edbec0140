"""Runs `raftkv setup` in this process, and its install.sh on a machine that is only a folder."""

import os
import subprocess

from raftkv.cli.cluster.setup import main
from tests.support.programs import run_main

HOSTS = ("kv-0", "kv-1", "kv-2")
"""Valid in every form."""


def set_up(*arguments):
    done = run_main(main, *arguments)
    assert (done.status, done.errors) == (0, b"")
    return os.fsdecode(done.out)


def contents(folder, pattern="*"):
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob(pattern) if path.is_file()}


def write_script(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)


class FakeMachine:
    """Its programs that would change the system only record their arguments."""

    def __init__(self, root):
        self.root, self.programs = root, root / "usr/local/bin"
        for name in "systemctl", "docker", "useradd", "chown", "raftkv", "raftkv-node":
            write_script(self.programs / name, f'echo {name} "$@" >>"$ROOT/calls"')
        write_script(self.programs / "id", '[ "$1" = -u ] && echo 0 || grep -qs useradd "$ROOT/calls"')

    @property
    def calls(self):
        return (self.root / "calls").read_text().replace(str(self.root), "").splitlines()

    def install(self, folder):
        """With DESTDIR, the script would leave out the users and the services."""
        script = (folder / "install.sh").read_text()
        assert "\nroot=${DESTDIR-}\n" in script
        command = ["sh", "-c", script.replace("\nroot=${DESTDIR-}\n", "\nroot=$ROOT\n"), folder / "install.sh"]
        environment = {"PATH": f"{self.programs}:{os.defpath}", "ROOT": str(self.root)}
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)
