"""The version, in a module of its own so that every folder may import it."""

__version__ = "3.0.0"
