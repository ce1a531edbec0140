"""Settings from environment variables, and settings that are texts, files or addresses."""

import dataclasses
import re
from pathlib import Path

import pytest

from raftkv.server.config import ConfigError, NodeConfig, list_settings, load_config
from raftkv.server.config import fields as kinds
from raftkv.server.config.sources import _OF_KUBERNETES, ARGUMENTS, OTHER_VARIABLES, PREFIX
from tests.support.long_tests import quick_test
from tests.support.processes import ROOT

pytestmark = quick_test


@pytest.fixture
def config_file(tmp_path):
    return tmp_path / "config.ini"


# ---- The environment -------------------------------------------------------------------------------------------------


def test_environment_overrides_the_file_and_the_file_overrides_the_default(config_file):
    config_file.write_text("[DEFAULT]\nMAX_SESSIONS = 12\nLEASES = off\n")
    environment = {"RAFTKV_MAX_SESSIONS": "13", "RAFTKV_ELECTION_TIMEOUT": "700 ms", "PATH": "/bin"}
    expected = NodeConfig(max_sessions=13, leases="off", election_timeout=0.7)
    assert load_config(config_file, environment) == expected


def test_environment_alone_suffices(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert load_config(None, {"RAFTKV_LEASES": "off"}) == NodeConfig(leases="off")


@pytest.mark.parametrize(
    ("variable", "value", "message"),
    [
        ("RAFTKV_MAX_SESSION", "1", "unknown variable RAFTKV_MAX_SESSION: do you mean RAFTKV_MAX_SESSIONS?"),
        ("RAFTKV_max_sessions", "1", "unknown variable RAFTKV_max_sessions: do you mean RAFTKV_MAX_SESSIONS?"),
        ("RAFTKV_MEMBER", "h:1", "unknown variable RAFTKV_MEMBER: do you mean RAFTKV_MEMBERS?"),
        ("RAFTKV_LEASE", "off", "unknown variable RAFTKV_LEASE: do you mean RAFTKV_LEASES?"),
        ("RAFTKV_PORT", "50051", "unknown variable RAFTKV_PORT"),
        ("RAFTKV_MAX_SESSIONS", "many", "RAFTKV_MAX_SESSIONS must be a whole number, not 'many'"),
        ("RAFTKV_LEASES", "", "RAFTKV_LEASES must be auto, on or off, not ''"),
        ("RAFTKV_CLOCK_DRIFT", "2", "RAFTKV_CLOCK_DRIFT must be from 0 to 0.5, not 2.0"),
    ],
)
def test_wrong_variable_is_refused_by_its_name(tmp_path, monkeypatch, variable, value, message):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(ConfigError) as refusal:
        load_config(None, {variable: value})
    assert str(refusal.value) == message


def test_contradiction_between_file_and_environment_names_the_variable(config_file):
    config_file.write_text("[DEFAULT]\nELECTION_TIMEOUT = 1\n")
    with pytest.raises(ConfigError, match=r"HEARTBEAT_INTERVAL 0.6 s is .* \(from the environment: RAFTKV_HEARTB"):
        load_config(config_file, {"RAFTKV_HEARTBEAT_INTERVAL": "0.6"})


def test_contradiction_names_only_the_variables_that_cause_it(config_file):
    config_file.write_text("HEARTBEAT_INTERVAL = 0.4\n")
    with pytest.raises(ConfigError, match=r"\(from the environment: RAFTKV_ELECTION_TIMEOUT\)$"):
        load_config(config_file, {"RAFTKV_ELECTION_TIMEOUT": "0.6", "RAFTKV_MAX_SESSIONS": "13"})


def test_variable_can_resolve_a_contradiction_in_the_file(config_file):
    config_file.write_text("[DEFAULT]\nHEARTBEAT_INTERVAL = 0.4\n")
    config = load_config(config_file, {"RAFTKV_ELECTION_TIMEOUT": "2"})
    assert (config.heartbeat_interval, config.election_timeout) == (0.4, 2.0)


def test_contradiction_within_the_file_names_the_file_whatever_the_environment_sets(config_file):
    config_file.write_text("[DEFAULT]\nHEARTBEAT_INTERVAL = 0.4\n")
    with pytest.raises(ConfigError) as refusal:
        load_config(config_file, {"RAFTKV_MAX_SESSIONS": "13"})
    assert str(refusal.value).startswith(f"{config_file}: HEARTBEAT_INTERVAL 0.4 s is more than half of ELECTION")
    assert "RAFTKV_" not in str(refusal.value)


def test_variables_that_kubernetes_sets_for_services_are_ignored(tmp_path, monkeypatch):
    """Those of the services raftkv and raftkv-client."""
    monkeypatch.chdir(tmp_path)
    of_one_service = {
        "SERVICE_HOST": "10.0.0.1",
        "SERVICE_PORT": "50051",
        "SERVICE_PORT_GRPC": "50051",
        "PORT": "tcp://10.0.0.1:50051",
        "PORT_50051_TCP": "tcp://10.0.0.1:50051",
        "PORT_50051_TCP_PROTO": "tcp",
        "PORT_50051_TCP_PORT": "50051",
        "PORT_50051_TCP_ADDR": "10.0.0.1",
    }
    services = {f"RAFTKV_{more}{name}": value for name, value in of_one_service.items() for more in ("", "CLIENT_")}
    assert load_config(None, services) == NodeConfig()


def test_id_that_the_command_lease_gives_its_program_is_ignored(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert load_config(None, {"RAFTKV_LEASE": "694d7f0c2ab1e305"}) == NodeConfig()


def test_no_setting_has_a_name_that_kubernetes_may_give():
    keys = [field.name.upper() for field in dataclasses.fields(NodeConfig)]
    assert [key for key in (*keys, *ARGUMENTS) if _OF_KUBERNETES.fullmatch(f"{key}=tcp://10.0.0.1:50051")] == []


def test_each_variable_that_the_repository_names_is_a_setting_or_known_to_be_another_programs():
    sources = [path for folder in ("raftkv", "scripts", "docs") for path in (ROOT / folder).rglob("*.*")]
    named = {
        name
        for path in (*sources, ROOT / ".ci/run")
        if path.suffix in (".py", ".sh", ".md") or path.name == "run"
        for name in re.findall(rf"\b{PREFIX}([A-Z][A-Z_]*[A-Z])\b", path.read_text("utf-8"))
    }
    settings = {field.name.upper() for field in dataclasses.fields(NodeConfig)} | ARGUMENTS
    placeholders = {"KEY", "PORT", "SERVICE_HOST"}
    assert {name for name in named - settings - placeholders if not OTHER_VARIABLES.fullmatch(name)} == set()
    assert {name for name in settings if OTHER_VARIABLES.fullmatch(name)} == set()


def test_help_lists_every_setting_in_a_line_of_its_own():
    lines = list_settings().splitlines()
    assert [line.split()[0] for line in lines] == [field.name.upper() for field in dataclasses.fields(NodeConfig)]
    assert max(map(len, lines)) <= 100


# ---- Texts -----------------------------------------------------------------------------------------------------------


def parse(field, written):
    return kinds.parse("KEY", field, written)


def test_setting_with_fixed_choices_takes_only_these():
    field = kinds.choice(("off", "optional", "required"), "")
    assert (field.default, parse(field, "Required")) == ("off", "required")
    with pytest.raises(ConfigError, match=r"^KEY must be off, optional or required, not 'yes'$"):
        parse(field, "yes")


def test_address_is_host_and_port():
    field = kinds.address("")
    assert [parse(field, written) for written in ("", "[::]:50051")] == ["", "[::]:50051"]
    with pytest.raises(ConfigError, match=r"^KEY: 'h' is not of the form <host>:<port>"):
        parse(field, "h")


def test_file_must_be_readable(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "ca.pem").touch()
    field = kinds.file("")
    assert [parse(field, written) for written in ("", "~/ca.pem")] == [None, Path(tmp_path, "ca.pem")]
    for written, problem in ("nowhere.pem", "No such file or directory"), (str(tmp_path), "Is a directory"):
        with pytest.raises(ConfigError, match=f"^KEY: {written} cannot be read: {problem}$"):
            parse(field, written)
    with pytest.raises(ConfigError, match=r"^KEY: '\$HOME/ca.pem' has not been expanded"):
        parse(field, "$HOME/ca.pem")


def test_private_key_instead_of_its_file_name_is_refused_and_not_shown():
    with pytest.raises(ConfigError, match=r"^KEY must be the name of a file, not its content$"):
        parse(kinds.file(""), "-----BEGIN PRIVATE KEY-----\nsecret")


def test_text_is_taken_as_it_is():
    assert parse(kinds.text(""), "Some Name") == "Some Name"


def test_text_is_checked_when_a_program_makes_the_settings():
    with pytest.raises(ConfigError, match=r"^KEY must be text or json, not 'xml'$"):
        kinds.check("KEY", kinds.choice(("text", "json"), ""), "xml")
