"""Uses a page as its reader does."""

import json

from tests.harness.browser.chromium import Page


def wait_for_text(page: Page, selector: str, text: str) -> None:
    page.wait_for(f"document.querySelector({selector!r})?.innerText.includes({json.dumps(text)})")


def click(page: Page, text: str, selector: str = "#store button") -> None:
    """Click the first visible control whose text begins with this."""
    found = f"[...document.querySelectorAll({selector!r})].filter((each) => each.checkVisibility())"
    found += f".find((each) => each.textContent.startsWith({json.dumps(text)}))"
    page.wait_for(f"{found} ? ({found}.click(), true) : false")
