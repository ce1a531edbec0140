"""The settings of a node: their keys, and how they are read from a file and from the environment."""

from raftkv.server.config.fields import ConfigError
from raftkv.server.config.node_config import NodeConfig
from raftkv.server.config.sources import list_settings, load_config
from raftkv.server.config.unusual import unusual

__all__ = ["ConfigError", "NodeConfig", "list_settings", "load_config", "unusual"]
