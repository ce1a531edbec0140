"""config.ini follows the declarations of the settings."""

import importlib

import pytest

from raftkv.server.config.fields import MIB, seconds, size, switch
from tests.support.processes import ROOT

HEAD = "[DEFAULT]\n\n# ---- Times ----\n\n"
INI = HEAD + "# Written by hand. Range: 0.5 s to 1.5 s. Added later.\n# WAIT = 1\n"


@pytest.fixture
def generate(monkeypatch):
    monkeypatch.syspath_prepend(ROOT / "scripts")
    return importlib.import_module("generate_settings").with_declarations


def test_ranges_defaults_and_new_settings_are_written_and_explanations_stay(generate):
    declared = {"wait": seconds(2.0, 0.25, 9, "x"), "most": size(8, 1, MIB, "the most"), "on": switch(True, "whether")}
    ini = generate(INI, declared)
    assert ini.removeprefix(HEAD).split("\n\n") == [
        "# Written by hand. Added later. Range: 0.25 s to 9 s.\n# WAIT = 2",
        "# The most, in bytes. Range: 1 byte to 1 MiB.\n# MOST = 8",
        "# on or off. Whether.\n# ON = on\n",
    ]
    assert generate(ini, declared) == ini


def test_setting_that_is_no_longer_declared_is_named(generate):
    with pytest.raises(SystemExit, match="WAIT"):
        generate(INI, {})
