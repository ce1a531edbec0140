"""Makes the package's description from README.md, for setup.py. On an index, relative links lead nowhere."""

import re
import subprocess
from pathlib import Path

_RELATIVE_LINK = re.compile(r"(!?)\[([^\]]*)\]\((?![a-z]+:|#)([^)]+)\)")


def describe(root: Path) -> str:
    """Links and pictures lead to the commit at the clone's origin on GitHub. Without one, only the links' words stay. A
    source package keeps the description with which it was made."""
    if (root / "PKG-INFO").exists():
        return (root / "PKG-INFO").read_text(encoding="utf-8").partition("\n\n")[2]
    origin = re.search(r"\bgithub\.com[:/]([\w.-]+/[\w.-]+?)(\.git)?/?$", _git(root, "remote", "get-url", "origin"))
    commit = _git(root, "rev-parse", "HEAD")

    def absolute(link: re.Match[str]) -> str:
        is_picture, words, path = link.groups()
        if origin is None:
            return "" if is_picture else words
        if is_picture:
            return f"![{words}](https://raw.githubusercontent.com/{origin[1]}/{commit}/{path})"
        return f"[{words}](https://github.com/{origin[1]}/blob/{commit}/{path})"

    return _RELATIVE_LINK.sub(absolute, (root / "README.md").read_text(encoding="utf-8"))


def _git(root: Path, *words: str) -> str:
    """Empty if it fails. With --git-dir, git does not take the repository of a folder above."""
    try:
        return subprocess.run(
            ["git", f"--git-dir={root / '.git'}", *words], capture_output=True, text=True
        ).stdout.strip()
    except OSError:
        return ""
