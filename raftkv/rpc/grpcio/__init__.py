"""The transport `grpcio`: the server, its calls and the client's streams of `raftkv.rpc`, carried by that library.

Only bytes pass through it. The methods, their loops and their limits are those of the built-in transport.
"""

from __future__ import annotations

from typing import Final

LARGEST_MESSAGE: Final = (1 << 31) - 1
"""grpcio's options are 32-bit integers."""
