"""A machine counts as physical only if Linux on x86 shows no sign of a hypervisor."""

import sys

import pytest

from raftkv.common.system.machine import is_physical

CLOCKS = "sys/devices/system/clocksource/clocksource0/available_clocksource"
DMI = "sys/class/dmi/id"
BIOS = "sys/firmware/dmi/entries/0-0/raw"
SERVER = {
    "proc/cpuinfo": "processor\t: 0\nflags\t\t: fpu tsc sse sse2 vmx\nvmx flags\t: vnmi ept\n",
    CLOCKS: "tsc hpet acpi_pm\n",
    "sys/class/dmi/id/sys_vendor": "Dell Inc.\n",
}


@pytest.fixture
def root(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "platform", "linux")

    def with_files(files):
        for name, text in files.items():
            if text is not None:
                (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
                (tmp_path / name).write_text(text)
        return tmp_path

    return with_files


@pytest.mark.parametrize(
    "difference",
    [
        {},
        {f"{DMI}/sys_vendor": "Amazon EC2\n", f"{DMI}/product_name": "m5.metal\n"},
        {f"{DMI}/sys_vendor": "Amazon EC2\n", f"{DMI}/product_name": "m7i.metal-24xl\n"},
        {BIOS: "\0\x18".ljust(0x13, "\0") + "\x0d"},
        {BIOS: "\0\x12".ljust(0x13, "\0") + "\x1d"},  # a short record, followed by its strings
    ],
    ids=str,
)
def test_server_without_a_hypervisor_is_physical(root, difference):
    assert is_physical(root(SERVER | difference))


@pytest.mark.parametrize(
    "difference",
    [
        {"proc/cpuinfo": "flags\t\t: fpu tsc sse sse2 hypervisor lahf_lm\n"},
        {"proc/cpuinfo": "processor\t: 0\nFeatures\t: fp asimd evtstrm\n"},  # ARM has no such flag
        {"proc/cpuinfo": None},
        {"sys/hypervisor/type": "xen\n"},
        {CLOCKS: "kvm-clock tsc acpi_pm\n"},
        {CLOCKS: None},
        {"sys/class/dmi/id/sys_vendor": "QEMU\n"},
        {"sys/class/dmi/id/product_name": "VirtualBox\n"},
        {f"{DMI}/product_name": "OpenStack Nova\n"},
        {f"{DMI}/sys_vendor": "KubeVirt\n"},
        {f"{DMI}/bios_vendor": "BHYVE\n"},
        {f"{DMI}/sys_vendor": "Amazon EC2\n", f"{DMI}/product_name": "m5.large\n"},
        {f"{DMI}/bios_vendor": "Amazon EC2\n"},
        {f"{DMI}/product_name": "Google Compute Engine\n"},
        {f"{DMI}/product_version": "Hyper-V UEFI Release v4.1\n"},
        {f"{DMI}/board_vendor": "Oracle Corporation\n"},
        {f"{DMI}/bios_vendor": "innotek GmbH\n"},
        {BIOS: "\0\x18".ljust(0x13, "\0") + "\x1d"},
        {"proc/xen/capabilities": ""},
    ],
    ids=str,
)
def test_any_doubt_makes_a_machine_virtual(root, difference):
    assert not is_physical(root(SERVER | difference))


def test_other_systems_count_as_virtual(root, monkeypatch):
    path = root(SERVER)
    monkeypatch.setattr(sys, "platform", "freebsd14")
    assert not is_physical(path)
