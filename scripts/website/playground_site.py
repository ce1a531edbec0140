"""Makes the files of the playground's static page, for the manual's site (site_hooks.py). It needs Node.js 26."""

import base64
import hashlib
import subprocess
import tarfile
from pathlib import Path
from tempfile import TemporaryDirectory

from raftkv.tools.playground.document import page

ROOT = Path(__file__).resolve().parents[2]
VERSION = "314.0.8"
SHA512 = "74Wq1kXOC+CCEzAfxuRAO701nAcCMLjf8NrwvWpu8S41dVMXwXmLQ05dYB+F4e46AdnGo0oq7YHSVUpHsoarLQ=="
"""Of Pyodide's package: `npm view pyodide@VERSION dist.integrity`."""
CACHE = ROOT / "build" / "pyodide"
RUNTIME = ("pyodide.mjs", "pyodide.asm.mjs", "pyodide.asm.wasm", "python_stdlib.zip", "pyodide-lock.json")
NOTICE = f"""This is Pyodide {VERSION}, unchanged, under the Mozilla Public License 2.0. It contains CPython, under the
Python Software Foundation License. Source and licenses: https://github.com/pyodide/pyodide
"""


class BuildError(Exception):
    """The text says what has failed, and what to do."""


def site_files() -> dict[str, bytes]:
    """Path -> content. A path changes with its content, so that a browser's cache can't mix two builds."""
    files = runtime_files()
    code = _code({Path(path).name: data for path, data in files.items()})
    files[f"{hashlib.sha256(code).hexdigest()[:12]}-raftkv.zip"] = code
    downloads = {path: len(data) for path, data in files.items() if not path.endswith(".mjs")}
    return {**files, f"pyodide-{VERSION}/NOTICE.txt": NOTICE.encode(), "index.html": page(downloads=downloads).encode()}


def runtime_files() -> dict[str, bytes]:
    """Pyodide, which the lab's page loads too."""
    with tarfile.open(npm_package("pyodide", VERSION, SHA512)) as package:
        return {f"pyodide-{VERSION}/{name}": package.extractfile(f"package/{name}").read() for name in RUNTIME}


def npm_package(name: str, version: str, sha512: str) -> Path:
    """Return the archive of a package from npm, which is downloaded once."""
    path = CACHE / f"{name}-{version}.tgz"
    if not path.exists():
        CACHE.mkdir(parents=True, exist_ok=True)
        with TemporaryDirectory(dir=CACHE) as directory:
            _run(directory, "npm", "pack", "--loglevel=error", f"{name}@{version}")
            Path(directory, path.name).replace(path)
    if base64.b64encode(hashlib.sha512(path.read_bytes()).digest()).decode() != sha512:
        raise BuildError(f"{path} does not have the pinned checksum; delete it, and build again")
    return path


def _code(runtime: dict[str, bytes]) -> bytes:
    """Packing takes ten seconds, and `mkdocs serve` builds after each change of a page. So the result is kept."""
    sources = sorted([*ROOT.glob("raftkv/**/*.py"), *ROOT.glob("scripts/website/pyodide/*.*")])
    digest = hashlib.sha256(b"".join([VERSION.encode(), *map(Path.read_bytes, sources)])).digest()
    kept = CACHE / "code"
    if not (kept.exists() and kept.read_bytes().startswith(digest)):
        with TemporaryDirectory(dir=CACHE) as directory:
            Path(directory, kept.name).write_bytes(digest + _pack(runtime))
            Path(directory, kept.name).replace(kept)
    return kept.read_bytes().removeprefix(digest)


def _pack(runtime: dict[str, bytes]) -> bytes:
    with TemporaryDirectory() as directory:
        for name, data in runtime.items():
            Path(directory, name).write_bytes(data)
        _run(directory, "node", str(ROOT / "scripts/website/pyodide/pack.mjs"), directory, str(ROOT), "raftkv.zip")
        return Path(directory, "raftkv.zip").read_bytes()


def _run(directory: str, *command: str) -> None:
    try:
        subprocess.run(command, cwd=directory, check=True, capture_output=True, text=True)
    except FileNotFoundError:
        raise BuildError(f"the playground's page needs {command[0]}; install Node.js 26 and npm") from None
    except subprocess.CalledProcessError as error:
        raise BuildError(f"`{' '.join(command[:2])}` has failed: {error.stderr.strip()[-2000:]}") from None
