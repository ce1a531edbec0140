"""Redirects the URLs of pages and headings that have moved. docs/redirects.txt lists them.

The plugin mkdocs-redirects moves only whole pages, and cannot follow a heading that has left a page which still exists.
"""

import json
import posixpath
from pathlib import Path


def read_redirects(docs: Path) -> dict[str, dict[str, str]]:
    """Return old page -> old fragment -> new URL, relative to the old page. The fragment "" is the page itself."""
    pages: dict[str, dict[str, str]] = {}
    for line in (docs / "redirects.txt").read_text(encoding="utf-8").splitlines():
        if line and not line.startswith("#"):
            old, new = line.split()
            old_page, old_fragment = _split(old)
            new_page, new_fragment = _split(new)
            path = posixpath.relpath(folder_of(new_page), folder_of(old_page))
            pages.setdefault(old_page, {})[old_fragment] = f"{path}/{new_fragment}"
    return pages


def folder_of(page: str) -> str:
    """Return the folder of the site in which a page is the index.html."""
    return "." if page == "README.md" else page.removesuffix(".md")


def redirect_script(targets: dict[str, str]) -> str:
    """Return a script that follows a page's redirects. Only the browser sees a URL's fragment."""
    return f"""<script>{{
  const targets = {json.dumps(targets)};
  const page = targets[""];
  const target = targets[location.hash];
  if (target) location.replace(target);
  else if (page) location.replace(page.includes("#") ? page : page + location.hash);
}}</script>"""


def redirect_page(targets: dict[str, str]) -> str:
    """Return the HTML that stands in for a page that no longer exists."""
    url = targets[""]
    return (
        '<!doctype html><html lang="en"><meta charset="utf-8"><title>This page has moved</title>'
        f'{redirect_script(targets)}<noscript><meta http-equiv="refresh" content="0; url={url}"></noscript>'
        f'<a href="{url}">This page has moved.</a></html>'
    )


def _split(link: str) -> tuple[str, str]:
    page, sign, anchor = link.partition("#")
    return page, sign + anchor
