"""The folder in which the programs keep a user's state between runs, such as the prompt's history."""

import os
from pathlib import Path


def state_folder() -> Path:
    """Return the folder's path, as the XDG Base Directory Specification has it. The folder may not exist yet. Raises
    RuntimeError if the user has no home directory."""
    named = os.environ.get("XDG_STATE_HOME", "")
    return (Path(named) if os.path.isabs(named) else Path.home() / ".local" / "state") / "raftkv"
