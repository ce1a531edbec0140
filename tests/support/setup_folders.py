"""Runs `raftkv setup` in this process, and its install.sh on a machine that is only a folder."""

import os
import subprocess

from raftkv.tools.deploy.folder import write_addresses, write_certificate, write_file
from raftkv.tools.deploy.setup import main
from tests.support.programs import run_main

HOSTS = ("kv-0", "kv-1", "kv-2")
"""Valid in every form."""


def set_up(*arguments):
    done = run_main(main, *arguments)
    assert (done.status, done.errors) == (0, b"")
    return os.fsdecode(done.out)


def write_profile(folder, user, addresses, ca, days=None):
    """As an operator would by hand: the folder's description does not record it."""
    if not (folder / "ca.pem").exists():
        write_file(folder / "ca.pem", ca.certificate_pem())
    write_certificate(folder / "client.pem", user, (), ca, days)
    write_addresses(folder, addresses)


def contents(folder, pattern="*"):
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob(pattern) if path.is_file()}


def write_script(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)


class FakeMachine:
    """A folder below which install.sh copies its files. tests/hosts has machines with users and services."""

    def __init__(self, root):
        self.root = root

    def install(self, folder, *options):
        command, environment = [folder / "install.sh", *options], {"PATH": os.defpath, "DESTDIR": str(self.root)}
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)
