"""Runs under Pyodide (pack.mjs), and packs the modules that the playground imports there, as bytecode.

To compile them would take a browser longer than the rest of the playground's start. That goes for the modules of the
standard library too, of which Pyodide has only the source.
"""

import marshal
import sys
from importlib import import_module
from importlib.util import MAGIC_NUMBER
from zipfile import ZIP_DEFLATED, ZipFile, ZipInfo

HEADER = MAGIC_NUMBER + (1).to_bytes(4, "little") + bytes(8)
"""Of bytecode that is not compared with its source (PEP 552)."""


def files() -> dict[str, bytes]:
    sys.dont_write_bytecode = True
    sys.path += ["/repository"]
    at_start = {name.partition(".")[0] for name in sys.modules}
    import_module("raftkv.tools.playground.browser").BrowserSession().view("{}")
    copied = import_module("raftkv.tools.playground.edited_code").COPIED
    found = {}
    for name, module in sorted(sys.modules.items()):
        file = getattr(module, "__file__", None) or ""
        is_ours, is_package = name.startswith("raftkv"), hasattr(module, "__path__")
        # A part of a standard package would hide its other modules.
        if not file.endswith(".py") or not (is_ours or not (is_package or "." in name or name in at_start)):
            continue
        if (source := module.__loader__.get_source(name)) is None:
            continue
        path = name.replace(".", "/") + ("/__init__.py" if is_package else ".py")
        found[path + "c"] = HEADER + marshal.dumps(compile(source, path, "exec", dont_inherit=True))
        if name.removeprefix("raftkv.") in copied:
            found[path] = source.encode()
    return found


with ZipFile("/raftkv.zip", "w") as archive:
    for path, data in files().items():
        archive.writestr(ZipInfo(path), data, ZIP_DEFLATED)
