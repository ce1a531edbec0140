"""Counts the fields of an encoded request, so that a node can refuse it before protobuf decodes it.

A request's size says little about its memory: an empty submessage takes two bytes, but over 100 once it is decoded.
"""

from typing import Any, Final

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import DecodeError

MAX_FIELDS: Final = 1 << 17
"""The most fields in a request by default, including those of its submessages and each item of a list."""
SMALL_REQUEST_BYTES: Final = 2 * MAX_FIELDS
"""A request of at most this size needs no check. Each field takes two bytes or more, except in a list of numbers."""
_VARINT: Final = 0
_DELIMITED: Final = 2
_FIXED_BYTES: Final = {1: 8, 5: 4}
"""Wire type -> the size of its values."""
_UNEXPANDED: Final = (FieldDescriptor.TYPE_BYTES, FieldDescriptor.TYPE_STRING, FieldDescriptor.TYPE_SFIXED64)
"""The types that take as much memory as their encoding."""


def has_too_many_fields(descriptor: Any, data: bytes, limit: int = MAX_FIELDS) -> bool:
    """Whether an encoded message of this type has more than `limit` fields. Each byte in a list of varints counts as a
    field. This reads no more than `limit` fields, and copies nothing. May raise DecodeError."""
    if len(data) <= SMALL_REQUEST_BYTES:
        return False
    count = 0
    unread = [(descriptor, 0, len(data))]
    while unread:
        descriptor, position, end = unread.pop()
        while position < end:
            number, contents, position = _read_field(data, position, end)
            count += 1
            field = descriptor.fields_by_number.get(number) if contents < position else None
            if field is not None and field.message_type is not None:
                unread.append((field.message_type, contents, position))
            elif field is not None and field.type not in _UNEXPANDED:
                count += position - contents
            if count > limit:
                return True
    return False


def id_of_request(request: bytes) -> int:
    """Return the id of a ClientRequest without decoding it; 0 unless the id is the first field, as usual. That field
    must be valid."""
    return _read_varint(request, 1)[0] % (1 << 64) if request.startswith(b"\x08") else 0


def _read_field(data: bytes, position: int, end: int) -> tuple[int, int, int]:
    """Return the field's number, where its contents begin, and where it ends. Only a delimited field has contents."""
    try:
        tag, position = _read_varint(data, position)
        wire_type = tag & 7
        if wire_type == _DELIMITED:
            size, contents = _read_varint(data, position)
            position = contents + size
        elif wire_type == _VARINT:
            contents = position = _read_varint(data, position)[1]
        else:
            contents = position = position + _FIXED_BYTES[wire_type]
    except LookupError:
        raise DecodeError("a field is malformed") from None
    if position > end or tag >> 32:
        raise DecodeError("a field is malformed")
    return tag >> 3, contents, position


def _read_varint(data: bytes, position: int) -> tuple[int, int]:
    """Return the number at this position, and the position after it. Raises IndexError."""
    number = shift = 0
    while (byte := data[position]) > 0x7F:
        if shift == 63:
            raise IndexError("a varint has at most ten bytes")
        number |= (byte & 0x7F) << shift
        shift += 7
        position += 1
    return number | byte << shift, position + 1
