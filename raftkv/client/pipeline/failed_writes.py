"""Counts the failed writes whose futures the program has not looked at, so that `close` can report them.

A program may ignore millions of futures, so only the last error of each kind is kept.
"""

import logging
from dataclasses import dataclass
from typing import Final

from raftkv.client.errors import Error, OutcomeUnknown

_LOG: Final = logging.getLogger("raftkv.client")


@dataclass(slots=True)
class Tally:
    """The failures with one class and code of error."""

    count: int = 0
    text: str = ""


class FailedWrites:
    def __init__(self) -> None:
        self.will_be_raised = False
        """Whether a caller of `close` is going to raise the failures, in which case `log` skips them."""
        self._tallies: dict[tuple[type[Error], str], Tally] = {}

    def __bool__(self) -> bool:
        return any(tally.count for tally in self._tallies.copy().values())

    def tally_of(self, error: Error) -> Tally:
        """Return the tally in which the caller counts this error."""
        tally = self._tallies.setdefault((type(error), error.code), Tally())
        tally.text = str(error)
        return tally

    def take(self) -> Error | None:
        """Return one error for all failures, and forget them. It is an `OutcomeUnknown` if any of them is."""
        tallies, self._tallies = self._tallies, {}
        counted = {key: tally for key, tally in tallies.copy().items() if tally.count}
        if not counted:
            return None
        kind, code = max(counted, key=lambda key: issubclass(key[0], OutcomeUnknown))
        total = sum(tally.count for tally in counted.values())
        example = counted[kind, code].text
        return kind(f"{total} of the writes that were begun with *_async calls failed, for example: {example}", code)

    def log(self) -> None:
        if not self.will_be_raised and (error := self.take()) is not None:
            _LOG.error("raftkv: %s", error)
