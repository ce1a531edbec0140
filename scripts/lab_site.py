"""Makes the files of the lab's editor, for the manual's site (site_hooks.py). It uses the playground's Pyodide."""

from __future__ import annotations

import hashlib
import re
from html import escape
from io import BytesIO
from zipfile import ZIP_DEFLATED, ZipFile, ZipInfo

from raftkv.lab.cluster import STAGES
from raftkv.view.document import document
from scripts.playground_site import ROOT, VERSION

LAB = ROOT / "raftkv/lab"
MODULES = ("__init__.py", "version.py", "view/__init__.py", "view/rules.py", "lab/*.py")


def lab_files() -> dict[str, bytes]:
    """Path -> content. All but the page lie in a folder named by their hash, so that a cache can't mix two builds."""
    files = {path.name: path.read_bytes() for path in sorted(LAB.glob("page/*.js"))}
    files["lab.css"] = (ROOT / "raftkv/view/page/page.css").read_bytes() + (LAB / "page/lab.css").read_bytes()
    files["lab.zip"] = _code()
    # Not .html, to which `mkdocs serve` would add a script.
    files["story.txt"] = document("recording", "@recording@", title="raftkv lab").encode()
    build = hashlib.sha256(b"".join(files.values())).hexdigest()[:12]
    places = {
        "build": build,
        "pyodide": f"../playground/pyodide-{VERSION}/pyodide.mjs",
        "stages": "".join(f'<option value="{number}">{number}: {name}</option>' for number, name in STAGES.items()),
        "skeleton": escape((LAB / "skeleton.txt").read_text("utf-8")),
        "interface": escape((LAB / "interface.py").read_text("utf-8").partition("\n\n# ----")[0]),
    }
    page = re.sub(r"\{\{(\w+)\}\}", lambda place: places[place[1]], (LAB / "page/index.html").read_text("utf-8"))
    return {"index.html": page.encode()} | {f"{build}/{name}": data for name, data in files.items()}


def _code() -> bytes:
    with ZipFile(packed := BytesIO(), "w") as archive:
        for path in sorted(path for pattern in MODULES for path in ROOT.glob(f"raftkv/{pattern}")):
            archive.writestr(ZipInfo(path.relative_to(ROOT).as_posix()), path.read_bytes(), ZIP_DEFLATED)
    return packed.getvalue()
