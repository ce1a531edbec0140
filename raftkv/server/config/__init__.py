"""The settings of a node: their keys, and how they are read from a file and from the environment.

The default limits follow the machines. budget.py computes what one member's memory and disk can hold, and
fitted_limits.py chooses the cluster's limits from these budgets. node/sizing/ does the measuring.
"""

from raftkv.server.config.fields import ConfigError
from raftkv.server.config.node_config import NodeConfig
from raftkv.server.config.sources import list_settings, load_config
from raftkv.server.config.unusual import unusual

__all__ = ["ConfigError", "NodeConfig", "list_settings", "load_config", "unusual"]
