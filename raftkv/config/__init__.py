"""The settings of a node: their keys, and how they are read from a file and from the environment."""

from raftkv.config.fields import ConfigError
from raftkv.config.node_config import NodeConfig
from raftkv.config.sources import list_settings, load_config
from raftkv.config.unusual import unusual

__all__ = ["ConfigError", "NodeConfig", "list_settings", "load_config", "unusual"]
