"""The built site, in a browser."""

import codeop

import pytest

from tests.harness.browser.chromium import PROGRAM, Browser
from tests.harness.browser.playground import static_server
from tests.support.long_tests import slow_test

pytestmark = [slow_test, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def visit(site):
    """Opens a path of the site, which is served below a folder, as on GitHub Pages."""
    if not PROGRAM:
        pytest.skip("Chromium is not installed (scripts/install_clients.sh)")
    with Browser() as browser, static_server(site.parent) as (address, _):
        page = browser.page()

        def open_path(path, **settings):
            page.emulate(**settings)
            page.open(f"{address}{site.name}/{path}")
            return page

        yield open_path


def test_old_url_leads_to_the_new_place(site, visit):
    old, new = "operating/upgrading/#steps-from-190", "operating/upgrading/#steps-that-protect-stored-data"
    # In a frame, because a redirect of the page itself would abort the expression that is being evaluated.
    page = visit("learning/glossary/")
    page.run(f"document.body.appendChild(document.createElement('iframe')).src = '/{site.name}/{old}'")
    page.wait_for(f"frames[0].location.href.endsWith('/{site.name}/{new}')")
    target = "frames[0].location.hash.replaceAll('.', '\\\\.') || 'article'"
    assert page.wait_for(f"Boolean(frames[0].document.querySelector({target}))")


def test_home_page_links_the_repository(visit):
    assert "https://git.example.com/raftkv" in visit("").run("[...document.links].map((link) => link.href)")


@pytest.mark.parametrize("width", [390, 1366])
@pytest.mark.parametrize("part", ["", "-keys", "-locks", "-queues", "-cluster"])
def test_signatures_fit_their_boxes(visit, part, width):
    page = visit(f"programming/reference{part}/", width=width)
    boxes = "[...document.querySelectorAll('.doc-signature code')]"
    assert set(page.run(f"{boxes}.map((box) => box.scrollWidth - box.clientWidth)")) == {0}


COPY_ALL = """[...document.querySelectorAll("[data-md-type=copy]")].map((button) => {
    let copied;
    document.execCommand = () => Boolean(copied = document.activeElement.value);
    button.click();
    return copied;
})"""
"""The text that each copy button of the page selects for the clipboard."""


def copied_from(page):
    page.wait_for("document.querySelector('[data-md-type=copy]') !== null")
    return page.run(COPY_ALL)


def test_copied_python_can_be_pasted_at_the_prompt(visit):
    copied = copied_from(visit("programming/locks/"))
    assert copied[0].startswith("from raftkv import ")
    for text in copied:
        statement = ""
        for line in [*text.splitlines(), ""]:
            statement += line
            statement = statement + "\n" if codeop.compile_command(statement) is None else ""
        assert statement == ""


def test_copied_commands_have_no_prompt_and_no_output(visit):
    first, *_ = copied_from(visit("programming/interactive-client/"))
    assert first.splitlines() == [
        "raftkv SET colour blue",
        "raftkv -c 'SET colour red' 'GET colour'",
        r"printf 'SET a 1\nGET a\n' | raftkv",
    ]


def test_code_without_prompts_is_copied_unchanged(visit):
    assert "pip install .\nraftkv serve --nodes 3" in copied_from(visit(""))
