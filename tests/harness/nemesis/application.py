"""The application that the clients of a run belong to: where its keys are, and how it connects."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from urllib.parse import quote

NAME: Final = "shop"
KEYS: Final = f"{NAME}/"
"""The prefix to which `raftkv app add` gives it rights."""


@dataclass(frozen=True, slots=True)
class Application:
    addresses: Sequence[str]
    """For the clients that do not find the members by themselves."""
    profile: Path | None = None

    @property
    def url(self) -> str:
        """For the client library."""
        return url_of(self.profile) if self.profile else f"raftkv://{','.join(self.addresses)}"

    @property
    def tls_files(self) -> list[Path]:
        """The CA, the certificate and its key; none without TLS."""
        return [self.profile / name for name in ("ca.pem", "client.pem", "client.key")] if self.profile else []


def url_of(profile: Path, login: str = "") -> str:
    return f"raftkv://{login and f'{login}@'}?profile={quote(str(profile))}"
