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
ROUNDS = 3
STAMP_AT_LEADER = """new MutationObserver((_, observer) => {
    if (!document.querySelector(".node.leader")) return;
    observer.disconnect();
    requestAnimationFrame(() => console.timeStamp((window.stamp = "leader")));
}).observe(document, {childList: true, subtree: true})"""


def load(browser: Browser, address: str) -> dict[str, float]:
    """Open the page with an empty cache. Chromium reports its clocks at each `console.timeStamp`."""
    page, stamps = browser.page(), {}

    def note(message: dict) -> None:
        if message.get("method") == "Performance.metrics":
            stamps[message["params"]["title"]] = {each["name"]: each["value"] for each in message["params"]["metrics"]}

    page.note = note
    page.call("Performance.enable")
    page.call("Page.addScriptToEvaluateOnNewDocument", source=STAMP_AT_LEADER)
    page.open(address)
    page.wait_for("new Promise((done) => setTimeout(() => done(window.stamp), 500))", 300)
    page.close()
    python, leader = stamps["python"], stamps["leader"]
    return {
        "until Pyodide has started, elapsed": python["Timestamp"] - python["NavigationStart"],
        "until Pyodide has started, processor time of the page's thread": python["ThreadTime"],
        "from there to the first leader, elapsed": leader["Timestamp"] - python["Timestamp"],
        "from there to the first leader, processor time": leader["ThreadTime"] - python["ThreadTime"],
    }


def main() -> None:
    if not PROGRAM or not (SITE / "playground").is_dir():
        sys.exit("this needs Chromium (scripts/install_clients.sh) and the site (mkdocs build)")
    rounds = []
    with static_server(SITE) as (address, fetched), Browser() as browser:
        for _ in range(ROUNDS):
            fetched.clear()
            rounds.append(load(browser, f"{address}playground/index.html"))
    size = sum(len(gzip.compress((SITE / path.lstrip("/")).read_bytes(), 6)) for path in fetched)
    print(f"download: {size / 1e6:.2f} MB with gzip, in {len(fetched)} requests")
    for name in rounds[0]:
        times = [each[name] for each in rounds]
        print(f"{name}: {median(times):.2f} s (median of {ROUNDS}; {min(times):.2f} to {max(times):.2f})")


if __name__ == "__main__":
    main()
