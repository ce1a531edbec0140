"""Boots Debian's kernel in qemu, and runs one command in it.

The machine is emulated in software, and has no network. It sees the host's files read-only, and has one disk of its
own. So it needs no image, and leaves the host's control groups alone.
"""

import platform
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

from tests.harness.hosts.cache import APT, NoHosts, cached, execute, install_missing
from tests.support.processes import ROOT

_TOOLS = {"qemu-system-x86_64": "qemu-system-x86", "cpio": "cpio", "mkfs.ext4": "e2fsprogs", "modprobe": "kmod"}
_MODULES = "virtio_pci", "virtio_blk", "9pnet_virtio", "9p", "crc32c_generic", "ext4"
_KERNEL_OPTIONS = "console=ttyS0 quiet panic=-1 mitigations=off"  # emulating the mitigations is very slow


def _install_tools():
    if platform.machine() != "x86_64" or not shutil.which("apt-get"):
        raise NoHosts("the virtual machine needs Debian on x86_64")
    install_missing(_TOOLS)


def _unpack_kernel(place):
    """Leave the kernel in `place`/kernel, and the files of the initial file system in `place`/root."""
    execute(*APT, "update", error=NoHosts)
    [package] = re.findall(r"Depends: (linux-image-\S+)", execute("apt-cache", "depends", "linux-image-amd64"))
    execute("env", "-C", place, *APT, "download", package, "busybox-static", error=NoHosts)
    for archive in place.glob("*.deb"):
        execute("dpkg-deb", "--extract", archive, files := place / "files")
        archive.unlink()
    if not (files / "lib").exists():  # since Debian 13, packages have no files in /lib
        (files / "lib").symlink_to("usr/lib")
    [kernel] = files.glob("boot/vmlinuz-*")
    version = kernel.name.removeprefix("vmlinuz-")
    execute("depmod", "--basedir", files, version)
    listed = execute("modprobe", "--dirname", files, "--set-version", version, "--show-depends", "--all", *_MODULES)
    for folder in "bin", "modules":
        (place / "root" / folder).mkdir(parents=True)
    for number, module in enumerate(map(Path, dict.fromkeys(re.findall(r"^insmod (\S+)", listed, re.M)))):
        shutil.copy(module, place / f"root/modules/{number:02}-{module.name}")
    shutil.copy(next(files.glob("**/bin/busybox")), place / "root/bin")
    shutil.copy(kernel, place / "kernel")
    shutil.rmtree(files)


def run_in_machine(arguments, directory, memory_mib, disk_mib, seconds):
    """Run Python with these arguments in the repository. Returns its exit status, and all that the machine has printed.
    The disk is mounted at /run/disk. The status is None if the command has not ended."""
    _install_tools()
    system = cached("kernel", _MODULES, _unpack_kernel)
    execute(sys.executable, "-m", "compileall", "-q", ROOT / "raftkv", ROOT / "tests/support")  # the guest can't
    root = shutil.copytree(system / "root", directory / "root")
    shutil.copy(Path(__file__).with_name("init.sh"), root / "init")
    (root / "init").chmod(0o755)
    variables = "PATH=/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/run", "TMPDIR=/run", "PYTHONUNBUFFERED=1"
    (root / "command").write_text(shlex.join(["env", "-C", str(ROOT), *variables, sys.executable, *arguments]))
    execute("sh", "-ec", 'cd "$0"; find . | cpio --quiet -o -H newc >../initrd', root)
    execute("mkfs.ext4", "-q", "-m", "0", directory / "disk", f"{disk_mib}M")
    command = [
        *("qemu-system-x86_64", "-accel", "tcg", "-cpu", "qemu64", "-smp", "2", "-m", str(memory_mib), "-nic", "none"),
        *("-nodefaults", "-display", "none", "-no-reboot", "-serial", f"file:{directory / 'console'}"),
        *("-kernel", system / "kernel", "-initrd", directory / "initrd", "-append", _KERNEL_OPTIONS),
        *("-drive", f"file={directory / 'disk'},format=raw,if=virtio,cache=unsafe"),
        *("-virtfs", "local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap"),
    ]
    try:
        subprocess.run(command, stdin=subprocess.DEVNULL, check=True, timeout=seconds)
    except subprocess.TimeoutExpired:
        pass
    finally:
        (directory / "disk").unlink()
    console = (directory / "console").read_text(errors="replace")
    status = re.search(r"^exit status (\d+)", console, re.M)
    return status and int(status[1]), console
