"""A browser for all tests of the folder, and pages in it that must not show an error."""

import json

import pytest

from raftkv.server.web.document import document
from tests.harness.browser.chromium import PROGRAM, Browser


@pytest.fixture(scope="session")
def browser():
    if not PROGRAM:
        pytest.skip("Chromium is not installed (scripts/install_clients.sh)")
    with Browser() as browser:
        yield browser


@pytest.fixture
def new_page(browser):
    """Makes pages. At the end none may have an error in its console."""
    pages = []

    def make(**settings):
        pages.append(browser.page(**settings))
        return pages[-1]

    yield make
    for page in pages:
        page.run("0")  # so that what it has reported so far is read
        page.close()
    assert [page.errors for page in pages if page.errors] == []


@pytest.fixture
def show(new_page, tmp_path):
    """Opens a recording page from the disk, and feeds it with moments."""

    def open_with(*moments, **settings):
        path = tmp_path / "page.html"
        path.write_text(document("recording"), encoding="utf-8")
        page = new_page(**settings)
        page.open(path.as_uri())
        for moment in moments:
            accept(page, moment)
        page.wait_for_frame()
        return page

    return open_with


def accept(page, moment):
    page.run(f"raft.accept({json.dumps(moment)})")
