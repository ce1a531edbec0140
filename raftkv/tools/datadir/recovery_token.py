"""The token with which an operator confirms what `raftkv recover` has reported.

    2-9f3c01ab-3.4711-5e77d0      member, directory, term and index of its last entry, hash of the plan

A report gives the directory a random name, which it stores in the name of an empty hidden file. A confirmation deletes
that file before it does anything else. So a token can be used only once, even on a full disk, and is not valid for
another volume that is later mounted at the same path.
"""

import secrets
from hashlib import blake2b
from pathlib import Path
from typing import Final

from raftkv.core.raft.types import LogPosition
from raftkv.core.storage.disk import OS_DISK

_PREFIX: Final = ".recovery-token-"


def name_directory(directory: Path) -> str:
    """Return the directory's random name, and create it if there is none.

    The caller holds the directory's lock. Raises OSError.
    """
    if not _names(directory):
        OS_DISK.create(str(directory / f"{_PREFIX}{secrets.token_hex(4)}")).close()
    return min(_names(directory))


def use_up(directory: Path, token: str) -> str:
    """Invalidate the token, and return the directory's name.

    Returns an empty text if the token is for another directory or is used up. Raises OSError.
    """
    for name in _names(directory):
        if name in token.split("-"):
            OS_DISK.remove(str(directory / f"{_PREFIX}{name}"))
            OS_DISK.sync_directory(str(directory))
            return name
    return ""


def token_for(member: int, name: str, last: LogPosition, plan: object) -> str:
    """Return the token for a report. `plan` has everything else that must be the same at the confirmation."""
    return f"{member}-{name}-{last.term}.{last.index}-{blake2b(ascii(plan).encode(), digest_size=3).hexdigest()}"


def _names(directory: Path) -> list[str]:
    names = OS_DISK.names(str(directory)) if directory.exists() else []
    return [name.removeprefix(_PREFIX) for name in names if name.startswith(_PREFIX)]
