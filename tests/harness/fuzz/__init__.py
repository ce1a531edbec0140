"""Fuzzing of the parsers that raftkv has itself.

A target is a module with two functions. `examples()` returns valid inputs to begin with. `check(data)` gives any bytes
to the parsers, and raises if they fail in another way than they promise, or if they disagree with a reference.
"""

TARGETS = {
    "http2": "tests.harness.fuzz.connections",
    "hpack": "tests.harness.fuzz.header_blocks",
    "protobuf": "tests.harness.fuzz.protobuf_codecs",
    "files": "tests.harness.fuzz.files",
    "bbolt": "tests.harness.fuzz.databases",
}
"""Name -> module."""
