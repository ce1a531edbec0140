"""The program `raftkv-etcd`: translates the flags of etcd into the arguments and settings of a node."""

import raftkv.python_check  # an editable installation may still use an old Python after the clone is updated
import raftkv.tools.console.startup  # noqa: F401  first, to handle a missing package and Ctrl-C during the other imports
