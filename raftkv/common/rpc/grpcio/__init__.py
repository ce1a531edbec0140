"""The transport `grpcio`: the server, its calls and the client's streams of `raftkv.common.rpc`, carried by that
library.

Only bytes pass through it. The methods, their loops and their limits are those of the built-in transport.
"""

import logging
from typing import Final

LARGEST_MESSAGE: Final = (1 << 31) - 1
"""grpcio's options are 32-bit integers."""
_NOISE: Final = "Invalid encoding on b'failed to connect", "Aborting method "
"""What grpcio logs about events that the adapter handles. The first comes with a traceback: without a free file
descriptor, grpcio can't decode its own error text. The second is a stream that is still open when the server stops."""

logging.getLogger("grpc._cython.cygrpc").addFilter(lambda record: not record.getMessage().startswith(_NOISE))
