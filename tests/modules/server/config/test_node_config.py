"""The settings of a node: their defaults, valid values, and the errors for invalid ones."""

import dataclasses
import math
import re
from pathlib import Path

import pytest

from raftkv.common.protocol.operations import Batch, Code, Operation, encode_batch
from raftkv.server.config import ConfigError, NodeConfig, load_config, unusual
from raftkv.server.config.fields import is_derived

ROOT = Path(__file__).parents[4]
EVERY_KEY = {f.name.upper(): f.default for f in dataclasses.fields(NodeConfig)}


@pytest.fixture
def config_file(tmp_path: Path) -> Path:
    return tmp_path / "config.ini"


def refusal(path: Path, text: str) -> str:
    """What is said of a config file with this text below [DEFAULT]; the error must be one line that names the file."""
    path.write_text("[DEFAULT]\n" + text)
    with pytest.raises(ConfigError) as e:
        load_config(path)
    message = str(e.value)
    assert message.startswith(f"{path}: ")
    assert "\n" not in message
    return message.removeprefix(f"{path}: ")


# ---- The file in the repository --------------------------------------------------------------------------------------


DERIVED_KEYS = [
    "MAX_WAITING_CALLS",
    "MAX_WAITING_BYTES",
    "MAX_UNSENT_BYTES",
    "MAX_CLIENT_STREAMS",
    "MAX_WATCHES",
    "MAX_STATE_BYTES",
    "MIN_HISTORY_BYTES",
    "MAX_HISTORY_BYTES",
]


def all_set():
    """The file's text, with the settings set that it has commented out."""
    return re.sub(r"(?m)^# (?=\w+ =.*\n(?!.))", "", (ROOT / "config.ini").read_text())


def test_a_copy_of_the_file_follows_later_defaults():
    lines = (ROOT / "config.ini").read_text().splitlines()
    assert [line.split()[0] for line in lines if line and not line.startswith("#")] == ["[DEFAULT]", "LEASE_DURATION"]


@pytest.mark.parametrize("removed", ["# ", "#"])
def test_removing_the_comment_sign_sets_a_key(config_file, removed):
    text = (ROOT / "config.ini").read_text().replace("# LEASES = auto", "# LEASES = off".removeprefix(removed))
    config_file.write_text(text)
    assert load_config(config_file) == NodeConfig(leases="off")


def test_an_indented_line_without_a_key_continues_the_value(config_file):
    config_file.write_text("  CLIENT_LISTEN = kv1:2379,\n    kv1:2479\n  LEASES: off\n")
    config = load_config(config_file)
    assert config.client_listen.split() == ["kv1:2379,", "kv1:2479"]
    assert config.leases == "off"


def test_the_files_values_are_the_defaults_key_by_key(config_file):
    keys = [line.split(" =")[0] for line in all_set().splitlines() if re.match(r"\w+ =", line)]
    assert keys == list(EVERY_KEY)
    config_file.write_text(all_set())
    assert load_config(config_file) == load_config(ROOT / "config.ini") == NodeConfig()


def test_the_file_leaves_the_limits_to_the_machine():
    config = load_config(ROOT / "config.ini")
    assert [key for key in EVERY_KEY if is_derived(getattr(config, key.lower()))] == DERIVED_KEYS


def test_every_key_in_the_file_has_a_comment_right_above_it():
    paragraphs = all_set().split("\n\n")
    for key in EVERY_KEY:
        (paragraph,) = [p for p in paragraphs if re.search(rf"^{key} =", p, re.MULTILINE)]
        *comment, setting = paragraph.strip().splitlines()
        assert setting.startswith(f"{key} =")
        assert comment
        assert all(line.startswith("# ") for line in comment)


@pytest.mark.parametrize("key", [f.name.upper() for f in dataclasses.fields(NodeConfig) if f.metadata["unit"]])
def test_the_comment_in_the_file_gives_the_unit(key):
    unit = next(f.metadata["unit"] for f in dataclasses.fields(NodeConfig) if f.name.upper() == key)
    (paragraph,) = [p for p in all_set().split("\n\n") if f"\n{key} = " in p]
    assert unit in paragraph.lower()


# ---- Reading ---------------------------------------------------------------------------------------------------------


def test_without_a_file_the_defaults_hold(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert load_config() == NodeConfig()


def test_file_in_the_current_directory_is_read_when_none_is_named(config_file, monkeypatch):
    config_file.write_text("[DEFAULT]\nMAX_KEY_BYTES = 70\n")
    monkeypatch.chdir(config_file.parent)
    assert load_config().max_key_bytes == 70


def test_keys_left_out_keep_their_defaults(config_file):
    config_file.write_text("[DEFAULT]\nLEASE_DURATION = 1.5\nLEASES = off\nMAX_SESSIONS=12\n")
    assert load_config(config_file) == NodeConfig(lease_duration=1.5, leases="off", max_sessions=12)


@pytest.mark.parametrize("text", ["", "[DEFAULT]\n", "# nothing\n\n[DEFAULT]\n; nothing\n"])
def test_empty_file_means_the_defaults(config_file, text):
    config_file.write_text(text)
    assert load_config(config_file) == NodeConfig()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "cp1252"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_file_may_be_saved_in_any_way(config_file, encoding, line_end):
    """Bytes of a legacy encoding do no harm in a comment."""
    text = "# für später\n[DEFAULT]\nMAX_SESSIONS = 12 # wenige für später\n"
    config_file.write_bytes(text.replace("\n", line_end).encode(encoding))
    assert load_config(config_file) == NodeConfig(max_sessions=12)


@pytest.mark.parametrize(("word", "value"), [("on", True), ("Off", False), ("yes", True), ("0", False), ("TRUE", True)])
def test_switch_may_be_spelled_in_many_ways(config_file, word, value):
    config_file.write_text(f"[DEFAULT]\nREPAIR = {word}\nLEASES = {word}\n")
    config = load_config(config_file)
    assert config.repair is value
    assert config.leases == ("on" if value else "off")


def test_comment_may_follow_a_value(config_file):
    config_file.write_text("[DEFAULT]\nLEASE_DURATION = 2 ; seconds\nMAX_SESSIONS = 3 # few\n")
    assert load_config(config_file) == NodeConfig(lease_duration=2.0, max_sessions=3)


def test_times_and_sizes_may_have_a_unit(config_file):
    config_file.write_text("[DEFAULT]\nELECTION_TIMEOUT = 700 ms\nSESSION_TIMEOUT=2h\nMAX_VALUE_BYTES = 1.5 MiB\n")
    assert load_config(config_file) == NodeConfig(election_timeout=0.7, session_timeout=7200.0, max_value_bytes=3 << 19)


def test_lease_longer_than_the_election_timeout_is_legal():
    assert NodeConfig(lease_duration=60).lease_duration == 60


# ---- Unusual values --------------------------------------------------------------------------------------------------


def test_only_unusual_values_are_reported():
    assert unusual(NodeConfig()) == unusual(NodeConfig(max_state_bytes=0, patience=0)) == []


@pytest.mark.parametrize(
    ("settings", "said"),
    [
        (
            {"election_timeout": 1000.0},
            "ELECTION_TIMEOUT = 1000 means 1000 s (about 17 minutes): after a leader has failed, the cluster has none "
            "for at least that long; for milliseconds write 1000 ms",
        ),
        ({"lease_duration": 400.0}, "LEASE_DURATION = 400 means 400 s (about 7 minutes): "),
        ({"election_timeout": 0.02, "heartbeat_interval": 0.01}, "ELECTION_TIMEOUT = 0.02 means 20 ms: "),
        ({"max_value_bytes": 64}, "MAX_VALUE_BYTES = 64 means 64 bytes: longer values are refused; for megabytes"),
    ],
)
def test_unusual_value_is_explained(settings, said):
    [line] = unusual(NodeConfig(**settings))
    assert said in line


# ---- Refusing --------------------------------------------------------------------------------------------------------


def test_a_file_that_was_named_must_exist(config_file):
    with pytest.raises(ConfigError, match=re.escape(f"{config_file}: cannot be read: No such file or directory")):
        load_config(config_file)


def test_a_directory_is_not_a_file(tmp_path):
    with pytest.raises(ConfigError, match="cannot be read: Is a directory"):
        load_config(tmp_path)


def test_setting_in_a_legacy_encoding_is_refused_by_its_line(config_file):
    config_file.write_bytes(b"[DEFAULT]\nLEASES = \xff\n")
    with pytest.raises(ConfigError, match="line 2 is not in UTF-8: save the file in that encoding"):
        load_config(config_file)


@pytest.mark.parametrize("last_line", [b"", b"# without a line end"])
def test_setting_that_powershell_has_appended_in_utf16_is_refused_by_its_line(config_file, last_line):
    config_file.write_bytes(b"[DEFAULT]\r\n" + last_line + "LEASES = off\r\n".encode("utf-16-le"))
    with pytest.raises(ConfigError, match="line 2 is in UTF-16, unlike the file's beginning"):
        load_config(config_file)


def test_damaged_utf16_is_refused(config_file):
    config_file.write_bytes("[DEFAULT]\n".encode("utf-16") + b"x")
    with pytest.raises(ConfigError, match="is damaged, or not text: it begins like text in UTF-16"):
        load_config(config_file)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("LEASE_DURATON = 1\n", "unknown key LEASE_DURATON: do you mean LEASE_DURATION?"),
        ("leases = on\nLEASES = off\n", "LEASES is given twice, the second time in line 3"),
        ("FLAVOUR = red\n", "unknown key FLAVOUR"),
        (
            "[node]\nLEASES = on\n",
            "unknown section [node]: every key belongs to [DEFAULT]; if this is another program's file, pass the "
            "node's file with --config",
        ),
        ("LEASES = on\nLEASES = off\n", "LEASES is given twice, the second time in line 3"),
        ("LEASES\n", "line 2 is not of the form KEY = value"),
    ],
)
def test_unknown_key_is_refused(config_file, text, message):
    assert refusal(config_file, text) == message


@pytest.mark.parametrize("head", ["", "[default]\n", "[DEFAULT]\n"])
def test_section_line_and_letter_case_do_not_matter(config_file, head):
    config_file.write_text(f"{head}leases = off\nLease_Duration = 2\n")
    assert load_config(config_file) == NodeConfig(leases="off", lease_duration=2.0)


@pytest.mark.parametrize(
    ("written", "value"),
    [
        *[('"a b"', "a b"), ("'a'  # why", "a"), ('"a #b ;c" ; "why"', "a #b ;c"), ('""', ""), ('"%41ü"', "%41ü")],
        *[("it's", "it's"), ('"a" and "b"', '"a" and "b"'), ("%41", "%41"), ('"open', '"open')],
    ],
)
def test_value_may_be_quoted(config_file, written, value):
    config_file.write_text(f"LEASE_DURATION = '500 ms'\nPEER_TLS_NAME = {written}\n", encoding="utf-8")
    assert load_config(config_file) == NodeConfig(lease_duration=0.5, peer_tls_name=value)


@pytest.mark.parametrize("text", ["", "x", "1 2", "0x10", "--1", "1 apple", "64 Mi"])
def test_value_that_does_not_parse_is_refused_by_the_keys_name(config_file, text):
    for field in dataclasses.fields(NodeConfig):
        if field.metadata["kind"] not in ("number", "switch"):
            continue
        key = field.name.upper()
        expected = {
            "seconds": "a number of seconds, or a time as in 500 ms",
            "bytes": "a whole number of bytes, or a size as in 64 MiB",
            "": {bool: "on or off", int: "a whole number", float: "a number"}.get(type(field.default)),
        }.get(field.metadata["unit"], "a whole number")
        assert refusal(config_file, f"{key} = {text}\n") == f"{key} must be {expected}, not {text!r}"


@pytest.mark.parametrize(
    "line", ["MAX_REQUEST_BYTES = 1,536 KiB", "MAX_TXN_OPS = 1,000", "HISTORY_RETENTION = 3,600 s"]
)
def test_number_with_commas_is_refused_with_a_hint(config_file, line):
    assert refusal(config_file, f"{line}\n").endswith("; write it without commas")


@pytest.mark.parametrize(
    "line", ["LEASE_DURATION = 0,4", "LEASE_DURATION = 0,400", "LEASE_DURATION = 1,500 s", "MAX_STATE_BYTES = 1,5 GiB"]
)
def test_number_with_a_decimal_comma_is_told_to_use_a_point(config_file, line):
    assert refusal(config_file, f"{line}\n").endswith("; write it with a point instead of the comma")


def test_whole_number_with_a_decimal_comma_gets_no_advice_that_would_change_its_value(config_file):
    assert refusal(config_file, "MAX_TXN_OPS = 12,5\n") == "MAX_TXN_OPS must be a whole number, not '12,5'"


def test_invalid_number_is_refused(config_file):
    for key, default in EVERY_KEY.items():
        too_low = "-1000001" if key == "LEADER_PRIORITY" else "-1"
        for text in {float: ("nan", "inf", "-inf", "-1", "1e99"), int: (too_low, str(2**63), "1" + 400 * "0")}.get(
            type(default), ()
        ):
            message = refusal(config_file, f"{key} = {text}\n")
            assert message.startswith(f"{key} must be from ")
            assert message.endswith(f", not {type(default)(text)}")


def test_value_out_of_range_names_the_unit_that_may_be_meant(config_file):
    assert refusal(config_file, "ELECTION_TIMEOUT = 5000\n").endswith("not 5000.0; for milliseconds write 5000 ms")
    assert refusal(config_file, "SEGMENT_BYTES = 12\n").endswith("not 12; for megabytes write 12 MiB")


def test_first_value_beyond_either_end_of_a_range_is_refused():
    for field in dataclasses.fields(NodeConfig):
        if field.metadata["kind"] == "number":
            for limit, outwards in (field.metadata["low"], -math.inf), (field.metadata["high"], math.inf):
                whole = isinstance(field.default, int)
                beyond = limit + math.copysign(1, outwards) if whole else math.nextafter(limit, outwards)
                with pytest.raises(ConfigError, match=rf"{field.name.upper()} must be from "):
                    NodeConfig(**{field.name: beyond})


def test_a_heartbeat_longer_than_half_the_election_timeout_is_refused(config_file):
    message = refusal(config_file, "HEARTBEAT_INTERVAL = 0.3\n")
    assert message.startswith("HEARTBEAT_INTERVAL 0.3 s is more than half of ELECTION_TIMEOUT 0.5 s")
    assert refusal(config_file, "ELECTION_TIMEOUT = 0.15\n").startswith("HEARTBEAT_INTERVAL 0.1 ")
    assert NodeConfig(heartbeat_interval=0.25, election_timeout=0.5).heartbeat_interval == 0.25


def test_the_largest_operation_must_fit_into_a_batch(config_file):
    largest = len(encode_batch(Batch([Operation(Code.COMPARE_AND_SET, b"k" * 10, b"v" * 100, b"e" * 100)])))
    settings = {"max_key_bytes": 10, "max_value_bytes": 100}
    assert NodeConfig(**settings, max_batch_bytes=largest).max_batch_bytes == largest
    with pytest.raises(ConfigError, match=rf"MAX_BATCH_BYTES {largest - 1} is too small .* at least {largest}$"):
        NodeConfig(**settings, max_batch_bytes=largest - 1)
    assert refusal(config_file, "MAX_VALUE_BYTES = 3000000\n").startswith("MAX_BATCH_BYTES 4194304 is too small ")


def test_a_raised_limit_on_requests_must_fit_into_a_batch(config_file):
    message = refusal(config_file, "MAX_REQUEST_BYTES = 4 MiB\n")
    assert message.startswith("MAX_BATCH_BYTES 4194304 is too small for a request of MAX_REQUEST_BYTES: it must be at")
    assert NodeConfig(max_request_bytes=4 << 20, max_batch_bytes=4194414).max_request_bytes == 4 << 20


def test_the_largest_batch_must_be_allowed_to_wait(config_file):
    message = refusal(config_file, "MAX_WAITING_BYTES = 4194303\n")
    assert message.startswith("MAX_WAITING_BYTES 4194303 is less than")
    assert message.endswith("raise it to at least 4194304")
