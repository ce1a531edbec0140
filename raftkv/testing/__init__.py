"""Clusters for tests: `RaftCluster` for any test framework, and fixtures for pytest (plugin.py).

pytest imports this package wherever raftkv is installed, even if no test uses it. To save time, the package imports its
other modules only when they are used.
"""

__lazy_modules__ = ["raftkv.testing.cluster", "raftkv.testing.member"]

from raftkv.testing.cluster import RaftCluster
from raftkv.testing.member import Node

__all__ = ["Node", "RaftCluster"]
