"""Reads the templates and scripts from which `raftkv setup` generates its files."""

import json
import re
import sys
import textwrap
from pathlib import Path
from typing import Any

import yaml

from raftkv.common.system.packages import ROOT
from raftkv.tools.deploy.folder import file_errors


def template(name: str) -> str:
    """Return the text of a file that is shipped with this package."""
    path = Path(__file__).parents[1] / name
    if not path.exists() and Path(ROOT, "raft_node.py").exists():
        path = Path(ROOT, name)  # a clone has deploy/ at its top, and setup.py copies it into a wheel
    with file_errors(path, "install raftkv again"):
        return path.read_text(encoding="utf-8")


def script(name: str) -> str:
    """Return a script with its includes expanded.

    Each line `. ./FILE` is replaced by that file, without its first line, which is a directive for ShellCheck.
    """

    def included(line: re.Match[str]) -> str:
        return textwrap.indent(script(line[2]).partition("\n")[2], line[1])

    return re.sub(r"^( *)\. \./(\S+)\n", included, template(f"scripts/{name}"), flags=re.MULTILINE)


def documents_in(name: str) -> list[Any]:
    """Parse the YAML documents of a template."""
    return [*yaml.safe_load_all(template(name))]


class _Dumper(yaml.SafeDumper):
    def represent_text(self, text: str) -> yaml.ScalarNode:
        # PyYAML does not quote `y` or `1e3`, which Kubernetes and Compose take for a boolean and a number.
        is_ambiguous = len(text) == 1 or text[:1].isdigit()
        return self.represent_scalar("tag:yaml.org,2002:str", text, '"' if is_ambiguous else None)


_Dumper.add_representer(str, _Dumper.represent_text)


def as_yaml(comment: str, *documents: object) -> str:
    """Return the documents as YAML without aliases or folded lines, below a comment."""
    without_aliases = json.loads(json.dumps(documents))
    return f"# {comment}\n" + yaml.dump_all(without_aliases, Dumper=_Dumper, sort_keys=False, width=sys.maxsize)
