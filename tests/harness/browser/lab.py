"""Builds and operates the lab's page, for its tests and for scripts/screenshots.py."""

import json

from scripts.website.lab_site import lab_files
from scripts.website.playground_site import runtime_files
from tests.harness.browser.controls import click

EDITOR = "ace.edit('source')"


def build(directory):
    for folder, files in (("playground", runtime_files()), ("lab", lab_files())):
        for name, content in files.items():
            (directory / folder / name).parent.mkdir(parents=True, exist_ok=True)
            (directory / folder / name).write_bytes(content)


def write(page, text):
    page.wait_for("document.querySelector('#stages [aria-pressed]') !== null")
    page.run(f"{EDITOR}.setValue({json.dumps(text)}, 1); {EDITOR}.focus()")


def verdict(page, text, stage=1, button="Check"):
    """Judge the text, and return what the page shows."""
    write(page, text)
    click(page, str(stage), "#stages button")
    click(page, button, "button")
    page.wait_for("document.body.dataset.state !== 'busy'", 600)
    return page.run("verdict.textContent")
