"""Checks Python's version for raft_node.py, client.py and storage.py, which import this module first. They run from a
git clone, where pip may never have checked it.

Python 3.6 has to get as far as python_check.py, so this file and those three keep to its syntax.
"""

import raftkv.python_check
from raftkv.common.system.packages import allow_fallbacks

allow_fallbacks()

import raftkv.tools.console.startup  # noqa: E402, F401  to handle a missing package and Ctrl-C during the other imports
