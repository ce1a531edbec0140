"""Hosts that boot Debian by systemd-nspawn, and the administrator's computer, in a network without a route out.

    with Network() as network:
        host = network.host(1).boot(this_tree())                 # at 10.0.0.1, with raftkv in /opt/raftkv
        host.run("systemctl status ssh")
        network.admin.run("ssh root@10.0.0.1 hostname")

The test's own process is outside that network: contact its addresses only through `run` and `start`.
The hosts share this machine's clock and page cache, and have no limits on their memory.
"""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack, suppress
from pathlib import Path

from tests.harness.hosts.cache import CACHE, HERE, NoHosts, base, execute, install_tools
from tests.support.processes import ROOT, Finished, wait_until

FOR_CONTAINERS = ("--capability=CAP_NET_ADMIN", "--system-call-filter=bpf", "--system-call-filter=@keyring")
"""The flags with which runc works in a host."""


class Computer:
    def _command(self, script):
        raise NotImplementedError

    def attempt(self, script, seconds=240):
        """Run lines of bash up to the first that fails. pytest shows them, with their output, if the test fails."""
        print(f"{self}$ {script}")
        done = self._quietly(script, seconds)
        print(done.stdout + done.stderr + f"[status {done.status}]\n" * bool(done.status), end="")
        return done

    def run(self, script, seconds=240):
        """The same for lines that must succeed. Returns their standard output."""
        done = self.attempt(script, seconds)
        assert done.status == 0, f"{self}$ {script}\n{done.stdout}{done.stderr}"
        return done.stdout

    def succeeds(self, script):
        return self._quietly(script, 240).status == 0

    def _quietly(self, script, seconds):
        # Files, since a process in the background would keep pipes open.
        with tempfile.TemporaryFile() as out, tempfile.TemporaryFile() as err:
            how = {"stdin": subprocess.DEVNULL, "stdout": out, "stderr": err, "timeout": seconds, "umask": 0o022}
            status = None
            with suppress(subprocess.TimeoutExpired):
                status = subprocess.call(self._command(script), **how)
            texts = [os.pread(file.fileno(), 1 << 26, 0).decode(errors="replace") for file in (out, err)]
        assert status is not None, f"{self}$ {script}: not done within {seconds} s\n{''.join(texts)}"
        return Finished(status, *texts)


class Admin(Computer):
    """The administrator's computer, at 10.0.0.254. It has this machine's files, and the programs of this venv."""

    def __init__(self, network):
        self._network = network
        self.directory = network.directory / "admin"
        """Its working directory and its home."""
        self.programs = self.directory / "bin"
        """The first directory on its PATH."""
        self.programs.mkdir(parents=True)
        key = network.directory / "key"
        execute("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
        shutil.copy(key.with_suffix(".pub"), network.share)
        options = (
            "UserKnownHostsFile=/dev/null StrictHostKeyChecking=no LogLevel=ERROR BatchMode=yes IdentitiesOnly=yes"
        )
        options += " ConnectTimeout=60 KexAlgorithms=curve25519-sha256"  # the default exchange takes much more CPU time
        self.ssh_config = self.directory / "ssh_config"
        self._ssh_defaults = "\n".join(["Host *", f"IdentityFile {key}", *options.split(), ""])
        self.configure_ssh("")
        for name in "ssh", "scp":
            words = [shutil.which(name), "-F", str(self.ssh_config)]
            (self.programs / name).write_text(f'#!/bin/sh\nexec {shlex.join(words)} "$@"\n')
            (self.programs / name).chmod(0o755)
        path = f"{self.programs}:{Path(sys.executable).parent}:{os.environ['PATH']}"
        self.environment = {"PATH": path, "HOME": self.directory, "LANG": "C.UTF-8", "PYTHONPATH": ROOT}

    def __str__(self):
        return "admin"

    def configure_ssh(self, text):
        self.ssh_config.write_text(f"{text}\n{self._ssh_defaults}")

    def use(self, program):
        """From now on, `raftkv` is that version. None: the one in this venv again."""
        self.environment["PYTHONPATH"] = program.source if program else ROOT

    def start(self, script, log):
        """Run it in the background until `stop`, or until the network ends. `log` is a file in `directory`."""
        return self._network.spawn(self._command(script), self.directory / log)

    def stop(self, process):
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    def _command(self, script):
        variables = [f"{name}={value}" for name, value in self.environment.items()]
        return self._network.command("admin", "env", "-iC", self.directory, *variables, "bash", "-ec", script)


class Host(Computer):
    def __init__(self, network, number):
        self._network, self.number, self.address = network, number, f"10.0.0.{number}"
        self.directory = network.directory / str(number)
        self._supervisor = None

    def __str__(self):
        return self.address

    @property
    def is_up(self):
        return self._supervisor is not None and self._supervisor.poll() is None

    def prepare(self, path, text):
        """Write a file to its disk, before `boot`."""
        file = self.directory / "disk" / path.lstrip("/")
        execute("mkdir", "-p", file.parent)
        file.write_text(text)
        file.chmod(0o644)

    def volume(self, path):
        """The flag for `boot` that puts `directory`/<last part of the path> there. Unlike the disk, it is no overlay,
        so it can hold a container's."""
        place = self.directory / Path(path).name
        execute("mkdir", "-p", place)
        return f"--bind={place}:{path}"

    def boot(self, program=None, flags=()):
        """`flags` go to nspawn, which starts in the host's network namespace. So a host with a user namespace, from
        which nspawn can't join another, stays there with `--network-namespace-path=`."""
        network, console = self._network, self.directory / "console.log"
        self.prepare("/etc/hostname", f"host{self.number}\n")
        execute("mkdir", "-p", self.directory / "work", self.directory / "top")
        execute(*network.command("connect", self.number))
        layers = ":".join(map(str, [*(program.layers if program else ()), *base()]))
        command = network.command("admin", *network.command("supervise", self.number, layers, *flags))
        self._supervisor = network.spawn(command, console)
        self._wait_for_boot()
        return self

    def reboot(self):
        self.run("touch /run/before-reboot")
        self.attempt("systemctl reboot")  # which may end this very command
        self._wait_for_boot()

    def _wait_for_boot(self):
        booted = "test ! -e /run/before-reboot && systemctl -q is-active ssh"
        wait_until(lambda: not self.is_up or self.succeeds(booted), f"{self} boots", 180)
        if not self.is_up:
            said = (self.directory / "console.log").read_text(errors="replace")[-1000:].strip()
            if re.search("not permitted|Permission denied|not supported|not implemented", said):
                raise NoHosts(f"the kernel refuses a test host: {said}")
            raise AssertionError(f"{self} has not booted: {said}")

    def cut_power(self):
        if self.is_up:
            (self._network.cgroup / str(self.number) / "cgroup.kill").write_text("1")
            self._supervisor.wait(180)

    def destroy(self):
        """The next `boot` gives a new machine at the same address."""
        self.cut_power()
        execute("rm", "-rf", "--one-file-system", self.directory)

    def _command(self, script):
        return self._network.command("on", self.number, "bash", "-ec", f"cd; {script}")


class Network(ExitStack):
    """Raises NoHosts if this machine can't have one. Any number of them can run side by side."""

    def __enter__(self):
        try:
            self._create()
        except BaseException:
            self.close()
            raise
        return self

    def _create(self):
        install_tools()
        own_cgroup = _own_cgroup()
        CACHE.mkdir(0o700, parents=True, exist_ok=True)
        # Beside the images, which the hosts share by hard links.
        self.directory = Path(tempfile.mkdtemp(prefix="raftkv_", dir=CACHE))
        self.cgroup = own_cgroup / self.directory.name
        (self.directory / "cgroup").write_text(str(self.cgroup))
        self.hosts, self._processes = {}, []
        self._cleaner = subprocess.Popen(self.command("clean_up"), stdin=subprocess.PIPE, start_new_session=True)
        self.callback(self._clean_up)
        execute(*self.command("create"), error=lambda said: NoHosts(f"the kernel refuses a test host: {said}"))
        self.share = self.directory / "share"
        """The hosts see it as /mnt/share."""
        execute("mkdir", self.share)
        self.admin = Admin(self)

    def _clean_up(self):
        self._cleaner.communicate()
        for process in self._processes:
            process.wait()
        assert self._cleaner.returncode == 0, f"{self.directory} or {self.cgroup} is left"

    def host(self, number):
        """The one at 10.0.0.<number>. It runs after `boot`."""
        return self.hosts.setdefault(number, Host(self, number))

    def command(self, *words):
        return [str(word) for word in (HERE / "hosts.sh", self.directory, *words)]

    def spawn(self, command, log):
        with log.open("a") as file:
            how = {"stdin": subprocess.DEVNULL, "stdout": file, "stderr": file, "start_new_session": True}
            self._processes.append(subprocess.Popen(command, **how))
        return self._processes[-1]


def _own_cgroup():
    mount = re.search(r"^\S+ (\S+) cgroup2 ", Path("/proc/mounts").read_text(), re.M)
    own = re.search("^0::/(.*)", Path("/proc/self/cgroup").read_text(), re.M)
    if not mount or not own:
        raise NoHosts("test hosts need cgroups of version 2")
    return Path(mount[1], own[1])
