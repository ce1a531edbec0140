"""Operations as text."""

import pytest

from raftkv.common.protocol.operations import Code, Malformed, Operation
from raftkv.core.state.text_commands import is_text_write, is_word, parse_text


@pytest.mark.parametrize(
    ("text", "operation"),
    [
        ("SET k v", Operation(Code.SET, b"k", b"v")),
        ("set k it's  a \n 'value' ", Operation(Code.SET, b"k", b"it's  a \n 'value' ")),
        ("SET k ", Operation(Code.SET, b"k", b"")),
        ("SET LEADER v", Operation(Code.SET, b"LEADER", b"v")),
        ("Set schlüssel grün", Operation(Code.SET, "schlüssel".encode(), "grün".encode())),
        ("DEL k", Operation(Code.DELETE, b"k")),
        ("SETNX k v", Operation(Code.SET_IF_ABSENT, b"k", b"v")),
        ("CAS k old new", Operation(Code.COMPARE_AND_SET, b"k", b"new", b"old")),
        ("CAS k  new", Operation(Code.COMPARE_AND_SET, b"k", b"new", b"")),
    ],
)
def test_command_is_parsed(text, operation):
    assert is_text_write(text)
    assert parse_text(text) == operation


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "unknown command ''"),
        ("GET k", "unknown command 'GET'"),
        ("OPEN-SESSION", "unknown command"),
        (" SET k v", "unknown command ''"),
        ("x" * 1000, "unknown command 'x{20}'$"),
        ("SET", "expected SET key value"),
        ("SET k", "expected SET key value"),
        ("SET  v", "expected SET key value"),
        ("SET k\tv w", "expected SET key value"),
        ("DEL", "expected DEL key"),
        ("DEL k x", "expected DEL key"),
        ("SETNX k v w", "expected SETNX key value"),
        ("CAS k old", "expected CAS key expected new"),
        ("CAS k a b c", "expected CAS key expected new"),
        ("SET k \ud800", "cannot be written as UTF-8"),
    ],
)
def test_malformed_command_is_refused_with_the_correct_form(text, reason):
    with pytest.raises(Malformed, match=reason):
        parse_text(text)


def test_key_in_a_command_has_no_white_space_of_any_script():
    assert is_word("key")
    assert is_word("schlüssel")
    assert not is_word("")
    for space in ("\t", "\n", " ", "\u00a0", "\u2003", "\u2028", "\u3000"):
        assert not is_word(f"a{space}b")
