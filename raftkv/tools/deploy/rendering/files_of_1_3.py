"""Reconstructs the files that 1.3.0 generated, since its folders have no record of them.

A test compares the results with that release's files. So every later change of a template has to be undone here.
"""

import re
from typing import Final

SCRIPTS: Final = {
    "install.sh": "1933f1f8131dea58a6e9d7278c027b440e2cc6cd4ca40de4117d3aa11d8a1400",
    "forward.sh": "2fdb4aef896c4f8f52f39d4ed7bb98a8e418d3226d19951af190624d5eb8afef",
}
"""The digest of the `common_part` of each script of 1.3.0."""
_VARIABLES: Final = r" *- name: RAFTKV_((PEER_)?TLS_CRL|TRUSTED_NETWORKS)\n.*\n"
_MEMORY_LIMIT: Final = r" +limits:\n +memory: .*\n"
_ADDED: Final = {
    "node.env": r"RAFTKV_(PEER_)?TLS_CRL=.*\n",
    "raftkv.service": r"    timedatectl .*\n    echo .*\n",
    "raftkv-backup.service": r"CapabilityBoundingSet=\n(.*\n)*",
    "compose.yaml": r"    logging:\n(      .*\n)*",
    "nodes.yaml": rf"({_VARIABLES}| +(appProtocol|minReadySeconds): .*\n|      affinity:\n(        .*\n)*)",
    "backup.yaml": rf"(  annotations:\n.*\n| +metadata:\n.*\n +app: raftkv-backup\n|{_MEMORY_LIMIT})",
    "recover.yaml": f"({_VARIABLES}|{_MEMORY_LIMIT})",
}


def common_part(script: str) -> str:
    """Return a script without the lines that differed between clusters."""
    return re.sub("(?m)^(form=|forward ).*\n", "", script)


def text_of_1_3(name: str, text: str) -> str:
    """Return what 1.3.0 wrote to the file `name`, or for a script its digest.

    `text` is what the present version generates for that file.
    """
    file = name.partition("/")[2]
    return re.sub(f"(?m)^{_ADDED[file]}", "", text) if file in _ADDED else SCRIPTS.get(file, text)
