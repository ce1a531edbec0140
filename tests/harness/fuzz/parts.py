"""Makes several byte strings of one input. Unlike lengths, separators stay valid when a mutation inserts bytes."""

_SEPARATOR = b"\xfe|\xfd"


def join(*parts: bytes) -> bytes:
    return _SEPARATOR.join(parts)


def split(data: bytes) -> list[bytes]:
    return data.split(_SEPARATOR)
