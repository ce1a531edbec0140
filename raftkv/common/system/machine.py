"""Identifies the machine that runs this process, and finds out whether it is physical."""

import hashlib
import os
import re
import socket
import sys
from functools import cache
from pathlib import Path
from typing import Final

_VIRTUAL_CLOCK: Final = re.compile("kvm|xen|hyperv")
_VIRTUAL_HARDWARE: Final = re.compile(
    "QEMU|KVM|Bochs|Xen|VMW|VMware|Virtual|innotek|Parallels|BHYVE|Hyper-V|OpenStack|KubeVirt|Google Compute Engine"
)
_HARDWARE_FILES: Final = ("sys_vendor", "product_name", "product_version", "board_vendor", "bios_vendor")
_EC2_METAL: Final = re.compile(r"\.metal(-|$)")


@cache
def machine_id() -> bytes:
    """Return an id that is equal for all processes of a machine. On Linux, its containers have the same id, and its
    clones have others."""
    name = boot_id() or socket.gethostname()
    return hashlib.sha256(name.encode(errors="replace")).digest()[:8]


def boot_id() -> str:
    """Return the random id that Linux generates at boot; empty on other systems."""
    return read_kernel_file(Path("/proc/sys/kernel/random/boot_id"))


@cache
def is_physical(root: Path = Path("/")) -> bool:
    """Whether the machine is known to run without a hypervisor. Only Linux on x86 can tell."""
    return sys.platform == "linux" and _shows_no_hypervisor(root)


def _shows_no_hypervisor(root: Path) -> bool:
    """Whether no sign of a hypervisor is found. A hypervisor sets a CPU flag, but may be configured to hide it, so the
    clock source and the hardware's name are checked too. A sandbox such as gVisor lists no clock source.
    """
    flags = re.search(r"(?m)^flags\s*:(.*\bsse2\b.*)", read_kernel_file(root / "proc/cpuinfo"))
    if flags is None or "hypervisor" in flags[1].split() or read_kernel_file(root / "sys/hypervisor/type"):
        return False
    if os.path.exists(root / "proc/xen"):
        return False
    clocks = read_kernel_file(root / "sys/devices/system/clocksource/clocksource0/available_clocksource")
    return bool(clocks) and not _VIRTUAL_CLOCK.search(clocks) and not _has_virtual_hardware(root)


def _has_virtual_hardware(root: Path) -> bool:
    """Check the firmware's tables (SMBIOS) for the signs that systemd-detect-virt knows."""
    names = {file: read_kernel_file(root / "sys/class/dmi/id" / file).strip() for file in _HARDWARE_FILES}
    if any(map(_VIRTUAL_HARDWARE.search, names.values())) or names["board_vendor"] == "Oracle Corporation":
        return True
    if "Amazon EC2" in names.values() and not _EC2_METAL.search(names["product_name"]):
        return True
    try:
        bios = (root / "sys/firmware/dmi/entries/0-0/raw").read_bytes()
    except OSError:  # only root may read it
        return False
    # The second byte is the record's length. Bit 4 at offset 0x13 marks a virtual machine (SMBIOS 3.4, 7.1.2.2).
    return len(bios) > 0x13 and bios[1] > 0x13 and bool(bios[0x13] & 0x10)


def read_kernel_file(path: Path) -> str:
    """Return the text of a file in /proc or /sys; empty if it can't be read."""
    try:
        return path.read_text(encoding="ascii", errors="replace")
    except OSError:
        return ""
