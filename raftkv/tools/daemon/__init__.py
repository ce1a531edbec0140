"""The program `raftkv-node`: its arguments, log, health checks and service manager. Begin with main.py."""

import raftkv.python_check  # an editable installation may still use an old Python after the clone is updated
import raftkv.tools.console.startup  # noqa: F401  first, to handle a missing package and Ctrl-C during the other imports
