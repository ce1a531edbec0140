"""Text files in the encodings, and with the line ends, that common editors write."""

import io
import os

import pytest

from raftkv.common.system import text_file
from raftkv.common.system.text_file import NotText, first_line, has_foreign_bytes, read_lines
from tests.support.long_tests import quick_test

pytestmark = quick_test

LINES = ["SET k é", "", "GET k"]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_text_is_the_same_in_every_encoding_and_with_all_line_ends(encoding, line_end):
    for end in ("", line_end):
        data = (line_end.join(LINES) + end).encode(encoding)
        assert list(read_lines(io.BytesIO(data))) == LINES


def test_each_of_several_joined_files_may_have_a_byte_order_mark():
    assert list(read_lines(io.BytesIO(b"\xef\xbb\xbfa\n\xef\xbb\xbfb\n"))) == ["a", "b"]


def test_bytes_of_a_legacy_encoding_are_recognized():
    [line, other] = read_lines(io.BytesIO(b"K\xf6ln\nK\xc3\xb6ln"))
    assert line.encode("utf-8", "surrogateescape") == b"K\xf6ln"
    assert (has_foreign_bytes(line), has_foreign_bytes(other)) == (True, False)


def test_carriage_return_within_a_line_stays():
    assert list(read_lines(io.BytesIO(b"a\rb\n"))) == ["a\rb"]
    assert list(read_lines(io.BytesIO(b"a\rb"), lambda text: text == "a")) == ["a\rb"]
    assert list(read_lines(io.BytesIO(b""))) == []


def test_damaged_utf16_is_an_error():
    with pytest.raises(NotText, match="it begins like text in UTF-16"):
        list(read_lines(io.BytesIO("a\n".encode("utf-16") + b"b")))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
@pytest.mark.parametrize("rest", ["", "\n", "\r\n", "\r", "\r\nsecond line\r\n", "\n" + "long" * 100])
def test_first_line_is_the_same_in_any_encoding(encoding, rest):
    assert first_line(io.BytesIO(f"p\u010a ß {rest}".encode(encoding)), 64) == "p\u010a ß "


def test_line_of_a_pipe_is_read_as_soon_as_it_has_arrived_and_the_pipe_stays_open():
    reader, writer = os.pipe()
    with open(reader, "rb") as source, open(writer, "wb", buffering=0) as sink:
        sink.write(b"first\n")
        lines = read_lines(source)
        assert next(lines) == "first"
        lines.close()
        assert not source.closed


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_another_reader_can_continue_after_a_line(encoding):
    source = io.BytesIO("SET k v\r\nIMPORT\r\nfirst\r\nsecond".encode(encoding))
    lines = read_lines(source)
    assert [next(lines), next(lines)] == ["SET k v", "IMPORT"]
    assert ([*read_lines(source)], [*lines]) == (["first", "second"], [])


def test_line_may_have_the_maximum_length_but_no_more(monkeypatch):
    monkeypatch.setattr(text_file, "_PIECE_LENGTH", 4)
    monkeypatch.setattr(text_file, "MAX_LINE_LENGTH", 10)
    lines = read_lines(io.BytesIO(b"abc\nabcd\n123456789\n12345678901"))
    assert [next(lines) for _ in range(3)] == ["abc", "abcd", "123456789"]
    with pytest.raises(NotText, match="more than 10 characters in line 4"):
        next(lines)


def test_file_may_have_the_maximum_size_but_no_more(tmp_path):
    (path := tmp_path / "file").write_bytes(bytes(2048))
    assert text_file.read_limited(path, 2048) == bytes(2048)
    with pytest.raises(OSError, match="larger than 1 KiB"):
        text_file.read_limited(path, 1024)
