"""Reads versions from the names of container images."""

import re
from typing import Final

VERSIONED_IMAGE: Final = re.compile(r"(?P<name>[^@]+):v?(?P<version>\d+\.\d+\.\d+[\w.-]*)(@.+)?")


def release_of(image: str) -> str:
    """Return the release of raftkv that the image's tag names, or an empty text. Only the tag of an image named raftkv
    is known to be a raftkv version. The Helm chart has the same rule.
    """
    found = VERSIONED_IMAGE.fullmatch(image)
    return found["version"] if found and found["name"].rpartition("/")[2] == "raftkv" else ""
