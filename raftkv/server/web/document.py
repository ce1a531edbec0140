"""Puts the page that shows a cluster into one HTML document, with its styles and scripts inside.

Nothing is loaded from elsewhere, so the same page can come from a node, from the playground (`raftkv playground`, a
local cluster for experiments), or from a file with a recorded run of the simulator.
"""

import base64
import hashlib
import json
import re
from collections.abc import Mapping, Sequence
from html import escape
from importlib import resources
from typing import Any, Final, Literal

from raftkv.server.web.observed import CONFIGURATION_CHANGES, EVENT_KINDS
from raftkv.server.web.paper import explanations

type Kind = Literal["node", "playground", "recording"]

STYLES: Final = ("page.css", "explain.css")
SCRIPTS: Final = (
    "raft.js",
    "headline.js",
    "circle.js",
    "traffic.js",
    "logs.js",
    "timeline.js",
    "details.js",
    "events.js",
    "explain.js",
)
"""The scripts of every page, in the order in which they run. Each is an immediately invoked function, and shares only
the object `raft`."""
_FURTHER: Final = {
    "node": (
        "focus.js",
        "login.js",
        "live.js",
        "store.css",
        "store.js",
        "value.js",
        "keys.js",
        "locks.js",
        "queues.js",
        "schedules.js",
        "usage.js",
        "health.js",
    ),
    "playground": ("player.css",),
    "recording": ("player.css", "replay.css", "player.js", "replay.js", "memory.js"),
}
"""The styles and scripts that only one kind of document has. They come after the others."""

_TITLES: Final = {"node": "raftkv", "playground": "raftkv playground", "recording": "raftkv recording"}


def document(
    kind: Kind,
    recording: Any = None,
    *,
    scripts: Sequence[str] = (),
    styles: Sequence[str] = (),
    data: Mapping[str, Any] | None = None,
    title: str = "",
    script_sources: Sequence[str] = (),
) -> str:
    """The whole page.

    `scripts` and `styles` are further source texts, which come after the page's own. `recording` and `data` can be any
    JSON; the scripts find them as `raft.recording` and `raft.data`. `script_sources` are what the content security
    policy allows besides the scripts in the document.
    """
    assets = resources.files("raftkv.server.web") / "page"
    names = (*STYLES, *SCRIPTS, *(_FURTHER[kind] if recording or kind != "recording" else ()))
    all_styles = [*((assets / name).read_text("utf-8") for name in names if name.endswith(".css")), *styles]
    all_scripts = [*((assets / name).read_text("utf-8") for name in names if name.endswith(".js")), *scripts]
    values = {
        "recording": recording,
        "data": data or {},
        "kinds": EVENT_KINDS,
        "changes": CONFIGURATION_CHANGES,
        "explanations": explanations(),
    }
    places = {
        "kind": kind,
        "title": escape(title or _TITLES[kind]),
        "policy": _policy(all_styles, all_scripts, script_sources),
        "styles": "\n".join(f"<style>{text}</style>" for text in all_styles),
        "data": json.dumps(values, separators=(",", ":"), allow_nan=False).replace("<", "\\u003c"),
        "scripts": "\n".join(f"<script>{text}</script>" for text in all_scripts),
    }
    template = (assets / "page.html").read_text("utf-8")
    return re.sub(r"\{\{(\w+)\}\}", lambda place: places[place[1]], template)


def security_headers(html: str) -> dict[str, str]:
    """The headers with which a server sends a document: only its own scripts run, and no page may frame it."""
    policy = re.search(r'http-equiv="Content-Security-Policy" content="([^"]*)"', html)
    assert policy
    return {
        "Content-Security-Policy": f"{policy[1]}; frame-ancestors 'none'",
        "X-Content-Type-Options": "nosniff",
        "X-Frame-Options": "DENY",
        "Referrer-Policy": "no-referrer",
    }


def _policy(styles: Sequence[str], scripts: Sequence[str], script_sources: Sequence[str]) -> str:
    def hashes(texts: Sequence[str]) -> str:
        digests = (hashlib.sha256(text.encode()).digest() for text in texts)
        return " ".join(f"'sha256-{base64.b64encode(digest).decode()}'" for digest in digests)

    return (
        f"default-src 'none'; connect-src 'self'; img-src data:; style-src {hashes(styles)}; "
        f"script-src {' '.join([hashes(scripts), *script_sources])}; base-uri 'none'; form-action 'none'"
    )
