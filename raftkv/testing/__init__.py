"""Clusters for tests: `RaftCluster` for any test framework, and fixtures for pytest (plugin.py).

pytest imports this package wherever raftkv is installed, even if no test uses it. To save time, the package imports its
other modules only when they are used.
"""

TYPE_CHECKING: bool = False  # as in raftkv/__init__.py
if TYPE_CHECKING:
    from raftkv.testing.cluster import RaftCluster
    from raftkv.testing.member import Node

__all__ = ["Node", "RaftCluster"]


if not TYPE_CHECKING:  # a type checker that saw this function would accept any misspelt name

    def __getattr__(name: str) -> object:
        if name == "RaftCluster":
            from raftkv.testing.cluster import RaftCluster

            return RaftCluster
        if name == "Node":
            from raftkv.testing.member import Node

            return Node
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
