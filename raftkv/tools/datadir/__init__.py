"""The tools for the data directories of stopped nodes: dump, restore, recover and others. Begin with main.py."""

import raftkv.tools.console.startup  # noqa: F401  first, to handle a missing package and Ctrl-C during the other imports
