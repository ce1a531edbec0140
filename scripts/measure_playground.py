#!/usr/bin/env python3
"""Measures the playground of the built site in Chromium: the download, and the time to the first leader."""

from __future__ import annotations

import gzip
import sys
from pathlib import Path
from statistics import median

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT))

from tests.browser.chromium import PROGRAM, Browser  # noqa: E402
from tests.browser.playground import static_server  # noqa: E402

SITE = ROOT / "build" / "site"
ROUNDS = 5
TIMES = """new Promise((done) => {
    const look = () => document.querySelector(".node.leader")
        ? done([performance.getEntriesByName("python")[0].startTime, performance.now()])
        : requestAnimationFrame(look);
    look();
})"""


def main() -> None:
    if not PROGRAM or not (SITE / "playground").is_dir():
        sys.exit("this needs Chromium (scripts/install_clients.sh) and the site (mkdocs build)")
    rounds = []
    with static_server(SITE) as (address, fetched), Browser() as browser:
        for _ in range(ROUNDS):
            fetched.clear()
            page = browser.page()  # with an empty cache
            page.open(f"{address}playground/index.html")
            started, led = page.run(TIMES)
            rounds.append((started / 1000, (led - started) / 1000))
            page.close()
    size = sum(len(gzip.compress((SITE / path.lstrip("/")).read_bytes(), 6)) for path in fetched)
    print(f"download: {size / 1e6:.2f} MB with gzip, in {len(fetched)} requests")
    for name, times in zip(
        ("until Pyodide has started", "from there to the first leader"), zip(*rounds, strict=True), strict=True
    ):
        print(f"{name}: {median(times):.2f} s (median of {ROUNDS}; {min(times):.2f} to {max(times):.2f})")


if __name__ == "__main__":
    main()
