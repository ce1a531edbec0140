"""Makes the files of the lab's editor, for the manual's site (site_hooks.py). It uses the playground's Pyodide."""

import hashlib
import re
import tarfile
from html import escape
from io import BytesIO
from zipfile import ZIP_DEFLATED, ZipFile, ZipInfo

from raftkv.lab.part2.cluster import LEASES, STAGES
from raftkv.server.web.document import document
from scripts.website.playground_site import ROOT, VERSION, npm_package

LAB = ROOT / "raftkv/lab"
MODULES = (
    "__init__.py",
    "version.py",
    "server/__init__.py",
    "server/web/__init__.py",
    "server/web/rules.py",
    "lab/*.py",
    "lab/part2/*.*",
)
ACE_VERSION = "1.45.2"
ACE_SHA512 = "a0IADaETGBnBW5CIkniUJn7F+NyTuHWKqlv1A8FXaMmFflJsMGnU3TzkiyslInqIZ3odfcVKOdXBGIKBefzFDA=="
"""Of the editor's package: `npm view ace-builds@ACE_VERSION dist.integrity`. Ace needs no bundler."""
ACE_SCRIPTS = ("ace.js", "mode-python.js", "ext-searchbox.js")
STAGE = '<button type="button">{}. {}<span class="progress" role="img"></span></button>'


def lab_files() -> dict[str, bytes]:
    """Path -> content. All but the page lie in a folder named by their hash, so that a cache can't mix two builds."""
    files = {path.name: path.read_bytes() for path in sorted(LAB.glob("page/*.js"))}
    files |= _editor()
    files["lab.css"] += (ROOT / "raftkv/server/web/page/page.css").read_bytes() + (LAB / "page/lab.css").read_bytes()
    files["lab.zip"] = _code()
    # Not .html, to which `mkdocs serve` would add a script.
    files["story.txt"] = document("recording", "@recording@", title="raftkv lab").encode()
    build = hashlib.sha256(b"".join(files.values())).hexdigest()[:12]
    labels = STAGES | {LEASES: "leases"}  # the whole name does not fit on a button
    places = {
        "build": build,
        "pyodide": f"../playground/pyodide-{VERSION}/pyodide.mjs",
        "stages": "".join(STAGE.format(number, name.capitalize()) for number, name in labels.items()),
        "skeleton": escape((LAB / "skeleton.txt").read_text("utf-8")),
        "interface": _interface("interface.py"),
        "interface2": _interface("part2/interface.py"),
    }
    page = re.sub(r"\{\{(\w+)\}\}", lambda place: places[place[1]], (LAB / "page/index.html").read_text("utf-8"))
    return {"index.html": page.encode()} | {f"{build}/{name}": data for name, data in files.items()}


def _interface(name: str) -> str:
    """Return the part of this file that concerns a learner, as HTML."""
    return escape((LAB / name).read_text("utf-8").partition("\n\n# ----")[0])


def _editor() -> dict[str, bytes]:
    """Return Ace's script, icons and licence, and its style, with which that of the page begins."""
    with tarfile.open(npm_package("ace-builds", ACE_VERSION, ACE_SHA512)) as package:
        ace = {
            each.name.removeprefix("package/"): package.extractfile(each).read() for each in package if each.isfile()
        }
    icons = {name: ace[f"css/{name}"] for name in re.findall(r'url\("\./(.*?)"\)', ace["css/ace.css"].decode())}
    script = b"\n".join(ace[f"src-min-noconflict/{name}"] for name in ACE_SCRIPTS)
    return icons | {"ace.js": script, "lab.css": ace["css/ace.css"], "ace-license.txt": ace["LICENSE"]}


def _code() -> bytes:
    with ZipFile(packed := BytesIO(), "w") as archive:
        for path in sorted(path for pattern in MODULES for path in ROOT.glob(f"raftkv/{pattern}")):
            archive.writestr(ZipInfo(path.relative_to(ROOT).as_posix()), path.read_bytes(), ZIP_DEFLATED)
    return packed.getvalue()
