"""The option `--shard`, which divides tests or mutants among the parts of `.ci/run`."""

import re
from argparse import ArgumentTypeError


def parse_shard(text: str) -> slice:
    match = re.fullmatch(r"(\d+)/(\d+)", text)
    if not match or not 1 <= int(match[1]) <= int(match[2]):
        raise ArgumentTypeError(f"{text!r} is no shard; write 1/3 for the first of three")
    return slice(int(match[1]) - 1, None, int(match[2]))
