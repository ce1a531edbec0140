"""Reads and writes the files that the user names to `raftkv lab`. Both functions raise WrongUsage."""

from pathlib import Path

from raftkv.common.system.text_file import SMALL_FILE_BYTES, NotText, decoded, has_foreign_bytes, read_limited
from raftkv.tools.console.arguments import WrongUsage


def read_text(file: Path, max_bytes: int = SMALL_FILE_BYTES) -> str:
    try:
        text = decoded(read_limited(file, max_bytes))
    except OSError as error:
        raise WrongUsage(f"can't read {file}: {error.strerror}") from None
    except NotText as error:
        raise WrongUsage(f"{file} {error}") from None
    # Text that is not UTF-8 is read as Latin-1: the encoding of a comment or a string does not change the verdict.
    return text.encode(errors="surrogateescape").decode("latin-1") if has_foreign_bytes(text) else text


def write_text(file: Path, text: str, mode: str) -> None:
    try:
        with file.open(mode, encoding="utf-8") as stream:
            stream.write(text)
    except FileExistsError:
        raise WrongUsage(f"{file} exists already; choose another name") from None
    except OSError as error:
        raise WrongUsage(f"can't write {file}: {error.strerror}") from None
