"""The codes with which a node tells the scripts on its machine why it does not serve yet.

A script may be older or newer than the node, so these never change. The sentence before a code is for people.
"""

from typing import Final

NOT_ADDED: Final = "[status=not-added]"
"""The node has exited, and can join after MEMBER ADD."""
NO_MAJORITY: Final = "[status=no-majority]"
"""The node has exited, and can join once a majority of the members runs."""
AWAITS_INIT: Final = "[status=awaits-init]"
"""The node has no data, and waits for `raftkv init` or for a leader."""
REPLAYING: Final = "[status=replaying]"
"""The node replays its log. The line changes as long as it makes progress."""
