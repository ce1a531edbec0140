"""The command-line programs.

node.py, daemon/                       `raftkv-node`
etcd/                                  `raftkv-etcd`
client.py, shell/, commands/, top/     `raftkv`; responses.py writes its responses
tools.py                               the commands of `raftkv` that are programs of their own
cert.py                                `raftkv cert`
admin.py, dump.py, restore.py          `raftkv dump` and the other tools for the data directories of stopped nodes
arguments.py, startup.py, words.py     what they share
"""

import raftkv.cli.startup  # noqa: F401  first, to handle a missing package and Ctrl-C during the other imports
