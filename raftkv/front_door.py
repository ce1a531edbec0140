"""The first import of raft_node.py, client.py and storage.py, which run in a clone that pip may never have checked.

Python 3.6 has to get as far as the check of the version, so this file, those three and __init__.py keep to its syntax.
"""

import sys

_OLDEST = (3, 10)

if sys.version_info < _OLDEST:
    sys.exit(
        f"raftkv needs Python {_OLDEST[0]}.{_OLDEST[1]} or newer, but {sys.executable} is Python "
        f"{sys.version_info[0]}.{sys.version_info[1]}: run this with a newer one, such as python3.15"
    )
else:
    from raftkv.common.system.packages import allow_fallbacks

    allow_fallbacks()
    import raftkv.tools.console.startup  # noqa: F401  to handle a missing package and Ctrl-C during the other imports
