"""A machine counts as physical only if Linux on x86 shows no sign of a hypervisor."""

import sys

import pytest

from raftkv.common.system.machine import is_physical

CLOCKS = "sys/devices/system/clocksource/clocksource0/available_clocksource"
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


def test_server_without_a_hypervisor_is_physical(root):
    assert is_physical(root(SERVER))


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
    ],
    ids=str,
)
def test_any_doubt_makes_a_machine_virtual(root, difference):
    assert not is_physical(root(SERVER | difference))


def test_other_systems_count_as_virtual(root, monkeypatch):
    path = root(SERVER)
    monkeypatch.setattr(sys, "platform", "freebsd14")
    assert not is_physical(path)
