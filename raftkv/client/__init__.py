"""The client library. Its public names are those of `raftkv`, and programs may import them from here as well.

Each of a client's threads exits when it has no work:

    worker        finds the leader, supervises late responses, and sends the calls for which no caller waits
    connection    one for each new connection: resolves the name and connects. A watch connection or a grpcio connection
                  keeps its thread afterwards
    reader        only in a `Client`: reads responses while no calling thread is reading, and completes futures
    background    renews and revokes leases, and runs the watches of a `Client`
"""

from __future__ import annotations

import raftkv

TYPE_CHECKING: bool = False  # as in raftkv/__init__.py
if TYPE_CHECKING:
    from raftkv import *  # noqa: F403
else:
    __all__ = [name for name in raftkv.__all__ if name != "__version__"]

    def __getattr__(name: str) -> object:
        if name in __all__:
            return getattr(raftkv, name)
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

    def __dir__() -> list[str]:
        return __all__
