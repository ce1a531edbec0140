"""The functions of Winsock that Python does not offer. Only sockets.py imports this module."""

import ctypes
import math
import socket
import struct
import sys
from collections.abc import Collection
from ctypes import c_int32, c_size_t, c_uint32
from typing import Final

assert sys.platform == "win32"

_SIO_TCP_INITIAL_RTO: Final = c_uint32(0x98000011)
_NO_SYN_RETRANSMISSIONS: Final = struct.pack("HBx", 0xFFFF, 0xFE)
"""TCP_INITIAL_RTO_PARAMETERS, with an unspecified round-trip time."""
_WINDOWS_10_1709: Final = 16299
"""Earlier builds would understand these parameters as 254 retransmissions."""

_winsock: Final = ctypes.WinDLL("ws2_32", use_last_error=True)


def select(reading: Collection[int], writing: Collection[int], seconds: float) -> tuple[list[int], list[int]]:
    """Like `select.select`, which takes at most 512 sockets. Winsock has no such limit: its set is a count, followed by
    that many sockets."""
    readable, writable = ((c_size_t * (1 + len(each)))(len(each), *each) for each in (reading, writing))
    timeout = (c_int32 * 2)(*divmod(math.ceil(seconds * 1e6), 10**6))
    count = _winsock.select(0, readable, writable if writing else None, None, timeout)
    if count < 0:
        raise ctypes.WinError(ctypes.get_last_error())
    return (readable[1 : 1 + readable[0]], writable[1 : 1 + writable[0]]) if count else ([], [])


def disable_syn_retransmissions(attempt: socket.socket) -> None:
    """Turn off the retransmission of SYN on this socket. A failure is ignored, since it only makes a refusal take
    longer."""
    if sys.getwindowsversion().build >= _WINDOWS_10_1709:
        handle = c_size_t(attempt.fileno())
        value = _NO_SYN_RETRANSMISSIONS
        returned = ctypes.pointer(c_uint32())
        _winsock.WSAIoctl(handle, _SIO_TCP_INITIAL_RTO, value, len(value), None, 0, returned, None, None)
