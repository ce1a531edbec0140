"""The program `raftkv-etcd`: translates the flags of etcd into the arguments and settings of a node."""

import raftkv.tools.console.startup  # noqa: F401  first, to handle a missing package and Ctrl-C during the other imports
