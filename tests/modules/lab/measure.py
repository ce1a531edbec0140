"""python -m tests.modules.lab.measure [NAME ...]: judges the samples, and prints their times and steps."""

import re
import sys
import time
from statistics import median

from raftkv.lab.verdict import check
from tests.modules.lab.part2 import samples as part2
from tests.modules.lab.samples import CORRECT, WRONG


def measure(title, samples):
    rows = []
    for name, source in samples.items():
        if not sys.argv[1:] or {name, title} & set(sys.argv):
            began = time.process_time()
            verdict = check(source)
            seconds, steps = time.process_time() - began, len(re.findall(r"(?m)^ *\d+\. ", verdict.text))
            rows.append((verdict.has_passed, seconds, steps))
            end = verdict.text.partition("\nRule:")[0].splitlines()[-1]
            print(f"{name:32}{seconds:5.1f} s {steps:3} steps  {end:.90}", flush=True)
    if rows:
        passes, seconds, steps = zip(*rows, strict=True)
        print(f"{title}: {sum(passes)} of {len(rows)} pass; steps: median {median(steps)}, at most {max(steps)}")
        print(f"CPU time: median {median(seconds):.1f} s, at most {max(seconds):.1f} s")


if __name__ == "__main__":
    measure("correct", CORRECT)
    measure("wrong", WRONG)
    measure("correct2", part2.CORRECT)
    measure("wrong2", part2.WRONG)
