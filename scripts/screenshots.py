#!/usr/bin/env python3
"""Makes the screenshots of docs/: the pages of a real cluster, the playground, the lab and a replay, in Chromium."""

import argparse
import json
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT))

from raftkv import Client  # noqa: E402
from raftkv.client.runtime.threads import start  # noqa: E402
from raftkv.testing import RaftCluster  # noqa: E402
from tests.harness.browser import lab  # noqa: E402
from tests.harness.browser.chromium import Browser, Page  # noqa: E402
from tests.harness.browser.controls import click, wait_for_text  # noqa: E402
from tests.harness.browser.playground import local_command, static_server  # noqa: E402
from tests.modules.lab.samples import WRONG  # noqa: E402

IMAGES = ROOT / "docs" / "images"
SETTINGS = {"ELECTION_TIMEOUT": 0.5, "HEARTBEAT_INTERVAL": 0.1, "LEASE_DURATION": 0.4}
SCREEN: dict[str, Any] = {"width": 1366, "height": 768}
IS_SERVED = "raft.leader()?.serving"


def take(page: Page, name: str, whole: bool = False) -> None:
    page.screenshot(IMAGES / f"{name}.png", whole=whole)
    assert page.errors == [], page.errors
    print(IMAGES.relative_to(ROOT) / f"{name}.png")


def store_examples(client: Client) -> None:
    for replicas in (2, 3, 5):
        settings = {"replicas": replicas, "timeout_ms": 250, "regions": ["eu-west", "us-east"]}
        client.set("config/checkout", json.dumps(settings, separators=(",", ":")))
    client.set("config/search", "on")
    for future in [client.set_async(f"orders/{number:05}", "paid") for number in range(12_000)]:
        future.result()
    for number in (1, 2, 3):
        client.put(f"services/api-{number}", f"10.0.0.{number}:8080", ttl=300)


def show_node(browser: Browser) -> None:
    """A cluster that has just lost its first leader."""
    with RaftCluster(5, SETTINGS) as cluster, cluster.client() as client, cluster.client() as other:
        store_examples(client)
        first, node = cluster.leader(), cluster.followers()[0]
        page = browser.page(**SCREEN)
        page.open(f"http://{node.address}/")
        page.wait_for(IS_SERVED)
        first.kill()
        cluster.leader()
        with (
            patch("socket.gethostname", return_value="app-1") as host,  # the page shows it with each lock
            client.lock("nightly-report"),
            client.election("scheduler") as election,
        ):
            election.campaign("worker-1")
            host.return_value = "app-2"
            for awaited in (
                other.lock("nightly-report").acquire,
                partial(other.election("scheduler").campaign, "worker-2"),
            ):
                start(awaited)
            for text in "config/", "services/", "checkout":
                click(page, text)
            for selector, text in (".history", "revision"), ("#health", "4 of 5"), (".tree", "scheduler/\n2"):
                wait_for_text(page, selector, text)
            page.wait_for("!document.querySelector('.links .vote')")
            take(page, "node")
            page.emulate(width=390, height=1500, scale=2)
            page.wait_for("document.documentElement.scrollWidth === 390")
            take(page, "node-telephone")
            page.emulate(**SCREEN, dark=True)
            click(page, "Locks")
            wait_for_text(page, ".locks", "worker-2")
            take(page, "node-dark")
            page.close()


def show_playground(browser: Browser) -> None:
    """Figure 8 (d) without its rule: a committed entry is overwritten."""
    with local_command() as address:
        page = browser.page(**SCREEN | {"height": 830})
        page.open(address)
        page.run("raft.act({do: 'begin', lesson: 3}, {do: 'switch', rule: 'current-term', on: false})")
        for step in (1, 2, 3, 4):
            click(page, "", "#lessons .main")
            wait_for_text(page, "#lessons h3", f"Step {step + 1}")
        page.run("document.activeElement.blur()")
        take(page, "playground")
        page.close()


def show_lab(browser: Browser) -> None:
    """The story of a leader that commits an entry of an earlier term."""
    with tempfile.TemporaryDirectory() as directory, static_server(Path(directory)) as (address, _):
        lab.build(Path(directory))
        page = browser.page(**SCREEN | {"height": 830})
        page.open(f"{address}lab/")
        lab.verdict(page, WRONG["figure_8"], 2)
        page.run("document.activeElement.blur()")
        page.wait_for_frame()
        take(page, "lab")
        page.close()


def show_replay(browser: Browser) -> None:
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory) / "run.html"
        words = [sys.executable, str(ROOT / "scripts/simulate.py"), "--seed", "7", "--view", str(file)]
        subprocess.run(words, check=True, stdout=subprocess.DEVNULL)
        page = browser.page(**SCREEN)
        page.open(file.as_uri())
        page.run(
            """(() => {
                const slider = document.querySelector("#replay input[type=range]");
                slider.value = slider.max * 0.55;
                slider.dispatchEvent(new Event("input", {bubbles: true}));
            })()"""
        )
        take(page, "replay")
        page.close()


def main() -> int:
    argparse.ArgumentParser(description=__doc__).parse_args()
    IMAGES.mkdir(exist_ok=True)
    with Browser() as browser:
        show_node(browser)
        show_playground(browser)
        show_lab(browser)
        show_replay(browser)
    return 0


if __name__ == "__main__":
    sys.exit(main())
