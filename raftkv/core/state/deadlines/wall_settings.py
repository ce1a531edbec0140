"""Remembers how the wall clocks were set before they went back, so that their correction is not taken for an outage.

A setting is described by its *origin*: the wall clocks' time minus that of the deadlines' clock. It is constant while
both run. An outage raises it until the outage is counted, and so does setting the wall clocks forward. Only the former
settings tell these two apart. All members must use the same numbers.
"""

from typing import Final, NamedTuple

TOLERANCE_MS: Final = 1000
"""Clocks that differ by no more than this agree."""
STEP_MS: Final = 60_000
"""Clocks that go back by more than this have a new setting."""
_MOST_SETTINGS: Final = 8


class WallSetting(NamedTuple):
    origin_ms: int
    """The highest origin that a majority has confirmed for this setting."""
    uncounted_ms: int = 0
    """An estimate of the most time that has gone uncounted in gaps since a majority confirmed this setting."""


WallSettings = tuple[WallSetting, ...]
"""Sorted: the present setting, and the former ones that are ahead of it."""


def with_reading(settings: WallSettings, reading_ms: int, uncounted_ms: int) -> WallSettings:
    """Return the settings after a majority has confirmed the origin `reading_ms`. Settings with this origin or a lower
    one are dropped, since the clocks have reached them."""
    kept = [WallSetting(origin, uncounted + uncounted_ms) for origin, uncounted in settings if origin > reading_ms]
    if not kept or kept[0].origin_ms - reading_ms > STEP_MS:
        kept.insert(0, WallSetting(reading_ms))
    # Drop the setting whose origin is closest to that of the next setting, which loses the least information.
    if len(kept) > _MOST_SETTINGS:
        del kept[min(range(1, len(kept) - 1), key=lambda at: kept[at + 1].origin_ms - kept[at].origin_ms)]
    return tuple(kept)


def correction_ms(settings: WallSettings, origin_ms: int, reading_ms: int) -> int:
    """How much of the clocks' move from `origin_ms` to `reading_ms` may be a return to a former setting.

    Measured from that setting, a gap would include the outage in which the clocks went back, and the keys that were
    written since would end early. The length of that outage is unknown. It is assumed to be at most the time by which
    the clocks went back."""
    former = [each for each in reversed(settings) if each.origin_ms - origin_ms > TOLERANCE_MS]
    nearest = min([*former, WallSetting(origin_ms)], key=lambda each: abs(each.origin_ms - reading_ms))
    step_ms = nearest.origin_ms - origin_ms
    return step_ms + min(nearest.uncounted_ms, step_ms)
