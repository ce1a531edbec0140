"""The playground's page. The local command and the manual's site differ only in where the session runs."""

from collections.abc import Mapping
from importlib import resources
from typing import Final

from raftkv.server.web.document import document
from raftkv.tools.playground.lessons.course import LESSONS
from raftkv.tools.playground.links import MAX_LETTERS
from raftkv.tools.playground.switches import SWITCHES

_SCRIPTS: Final = ("session.js", "time.js", "messages.js", "rules.js", "controls.js", "lessons.js")


def page(*, secret: str = "", downloads: Mapping[str, int] | None = None) -> str:
    """Return the page's HTML.

    The local server passes its `secret`. The static site passes `downloads` instead: the paths of the files that the
    page fetches, with their sizes.
    """
    assets = resources.files("raftkv.tools.playground") / "page"
    lessons = [
        {"id": id, "title": lesson.title, "question": lesson.question, "terms": lesson.terms, "rule": lesson.switch}
        for id, lesson in LESSONS.items()
    ]
    switches = {
        name: {"title": title, "section": section, "edits": [edit.excerpt() for edit in edits]}
        for name, (title, section, edits) in SWITCHES.items()
    }
    data = {"secret": secret, "downloads": downloads, "lessons": lessons, "switches": switches, "link_max": MAX_LETTERS}
    return document(
        "playground",
        scripts=[(assets / name).read_text("utf-8") for name in ("static.js" if downloads else "local.js", *_SCRIPTS)],
        styles=[(assets / "playground.css").read_text("utf-8")],
        data=data,
        script_sources=("'self'", "'wasm-unsafe-eval'") if downloads else (),
    )
