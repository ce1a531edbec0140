"""Encodes and decodes the most frequent messages as protobuf's library does. All hand-written protobuf is here.

The library looks up each field by its name. The functions for etcd's API take a third to two thirds of the library's
time, even in plain Python. Those for AppendEntries are faster only if they are compiled, or if the entries are large
(10% more puts per second at 64 KB). A decoder returns None for anything unusual or malformed, and leaves it to the
library.

Each field begins with its tag: the field's number in the .proto file times 8, plus 2 for text, bytes or a message.
"""

from typing import Final

LogEntry = tuple[int, bytes, bytes, int]
"""A log entry's term, operation, payload and time_ms."""

MAX_MESSAGE_BYTES: Final = (1 << 31) - 1
"""The largest message that protobuf allows."""
_BYTES: Final = [bytes([number]) for number in range(0x100)]
_CONTINUED: Final = _BYTES[0x80:]
_SHORT: Final = _BYTES[:0x80] + [low + high for high in _BYTES[1:0x80] for low in _CONTINUED]
"""The encodings of the numbers that need at most two bytes. Looking one up is faster than computing it."""

# ---- etcd's API (wire/etcd/rpc.proto). `header` is a ResponseHeader that is already encoded. ------------------------


def _varint(number: int) -> bytes:
    if number < 0x4000:
        return _SHORT[number]
    high = number >> 14
    return (
        _CONTINUED[number & 0x7F] + _CONTINUED[number >> 7 & 0x7F] + (_SHORT[high] if high < 0x4000 else _varint(high))
    )


def field_head(tag: int, number: int) -> bytes:
    """Encode the tag, then `number`, which must not be negative. For an integer field, it is the value. For bytes or a
    message, it is the length, and the caller appends the contents."""
    return _BYTES[tag] + _varint(number)


def only_header(header: bytes) -> bytes:
    """Encode a response whose other fields have their defaults, such as that of a put without `prev_kv`."""
    return field_head(0x0A, len(header)) + header


def key_value_head(
    tag: int, key: bytes, created: int, modified: int, version: int, value_bytes: int, lease: bytes
) -> bytes:
    """Encode a field with this tag whose message is a KeyValue, up to its value. The caller appends the value, and
    `lease`, which is empty or the result of `lease_field`. So a list copies each value only once."""
    key_bytes = len(key)
    if 0 < key_bytes < 0x4000 and 0 < version < 0x4000 and value_bytes < 0x4000:
        first = _SHORT[created] if created < 0x4000 else _varint(created)
        last = first if modified == created else _varint(modified)
        value_head = b"\x2a" + _SHORT[value_bytes] if value_bytes else b""
        begin = b"".join(
            (b"\x0a", _SHORT[key_bytes], key, b"\x10", first, b"\x18", last, b"\x20", _SHORT[version], value_head)
        )
    else:
        fields: list[int] = []
        _add(fields, 0x10, created)
        _add(fields, 0x18, modified)
        _add(fields, 0x20, version)
        _add(fields, 0x2A, value_bytes)
        begin = (field_head(0x0A, key_bytes) + key if key else b"") + bytes(fields)
    size = len(begin) + value_bytes + len(lease)
    return _BYTES[tag] + (_SHORT[size] if size < 0x4000 else _varint(size)) + begin


def lease_field(lease: int) -> bytes:
    """Encode the last field of a KeyValue."""
    return field_head(0x30, lease % (1 << 64))  # protobuf encodes a negative id as its two's complement


# ---- AppendEntries (raft.proto). `numbers` has the integer fields, each at the index of its number. ------------------


def encode_append_request(numbers: list[int], entries: list[LogEntry], identity: bytes) -> bytes:
    """Encode an AppendEntries request. `identity` is its last field, already encoded."""
    fields: list[int] = []
    parts: list[bytes] = []
    _add_all(fields, numbers, 1, 5)
    for term, operation, payload, time_ms in entries:
        begin = list[int]()
        end = list[int]()
        _add(begin, 0x08, term)
        if operation:
            _add(begin, 0x12, len(operation))
            begin.extend(operation)
        _add(begin, 0x1A, len(payload))
        _add(end, 0x20, time_ms)
        fields.append(0x2A)
        _add_number(fields, len(begin) + len(payload) + len(end))
        fields.extend(begin)
        parts.append(bytes(fields))
        parts.append(payload)
        fields = end
    _add_all(fields, numbers, 6, 11)
    parts.append(bytes(fields))
    parts.append(identity)
    return b"".join(parts)


def decode_append_request(data: bytes, end: int) -> tuple[list[int], list[LogEntry]] | None:
    """Decode the fields before `end`, where the identity begins."""
    numbers = [0] * 11
    position = 0
    entries: list[LogEntry] = []
    try:
        while position < end:
            tag = data[position]
            number, position = _number(data, position + 1)
            if tag == 0x2A:
                entries.append(_decode_entry(data, position, position + number))
                position += number
            elif tag & 7 == 0 and 0x08 <= tag <= 0x50 and tag != 0x28 and tag != 0x48:
                numbers[tag >> 3] = number
            else:
                return None
    except IndexError:
        return None
    return (numbers, entries) if position == end else None


def _decode_entry(data: bytes, position: int, end: int) -> LogEntry:
    """Decode the entry from `position` up to `end`. Raises IndexError if it is unusual or malformed."""
    term = time_ms = 0
    operation = payload = b""
    while position < end:
        tag = data[position]
        number, position = _number(data, position + 1)
        if tag == 0x08:
            term = number
        elif tag == 0x12 and not operation:
            # Leave a repeated field to the library, which refuses it if an earlier value is not UTF-8.
            operation = data[position : position + number]
            position += number
        elif tag == 0x1A:
            payload = data[position : position + number]
            position += number
        elif tag == 0x20:
            time_ms = number
        else:
            raise IndexError("an unusual field")
    if position != end:
        raise IndexError("a field goes beyond its entry")
    return term, operation, payload, time_ms


def _add_all(fields: list[int], numbers: list[int], first: int, end: int) -> None:
    for field in range(first, end):
        _add(fields, field << 3, numbers[field])


def _add(fields: list[int], tag: int, number: int) -> None:
    """Add a field. Protobuf leaves out the default, 0."""
    if number:
        fields.append(tag)
        _add_number(fields, number)


def _add_number(fields: list[int], number: int) -> None:
    while number > 0x7F:
        fields.append(number & 0x7F | 0x80)
        number >>= 7
    fields.append(number)


def _number(data: bytes, position: int) -> tuple[int, int]:
    """Return the number at this position, and the position after it. Raises IndexError."""
    byte = data[position]
    number = byte & 0x7F
    shift = 0
    while byte > 0x7F:
        shift += 7
        if shift > 56:
            raise IndexError("the number may not fit into 63 bits")
        position += 1
        byte = data[position]
        number |= (byte & 0x7F) << shift
    return number, position + 1


# ---- a client's lone call (ClientRequest and ClientReply in raft.proto) ----------------------------------------------

BATCH_TAG: Final = b"\x12"
GET_TAG: Final = b"\x1a"
_GUARDS_TAG: Final = b"\x7a"
ONE_DONE: Final = b"\x22\x01\x00"
"""What follows the id in the reply to one write that is done, and has no other result."""
_ONE_FOUND: Final = b"\x3a\x01\x01\x42"


def client_request(id: int, tag: bytes, data: bytes) -> tuple[bytes, bytes]:
    """Encode a request with one field besides its id. Returns the encoded request, and the bytes with which the reply
    to it begins."""
    head = b"\x08" + (_SHORT[id] if id < 0x4000 else _varint(id))
    size = len(data)
    return b"".join((head, tag, _SHORT[size] if size < 0x4000 else _varint(size), data)), head


def with_guards_field(request: bytes, guards: bytes) -> bytes:
    """Add the field `guards` to an encoded request."""
    size = len(guards)
    return b"".join((request, _GUARDS_TAG, _SHORT[size] if size < 0x4000 else _varint(size), guards))


def only_value(reply: bytes, head: bytes) -> bytes | None:
    """Decode a reply that begins with `head`, and has the value of one key."""
    start = len(head) + 5
    value = reply[start if len(reply) - start < 0x80 else start + 1 :]
    return value if len(value) < 0x4000 and reply == b"".join((head, _ONE_FOUND, _SHORT[len(value)], value)) else None
