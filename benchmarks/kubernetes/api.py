"""A client of kube-apiserver that takes little CPU time, since it shares the machine with what it measures."""

import json
import re
import ssl
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPException, HTTPResponse, HTTPSConnection
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlencode

TIMEOUT_S: Final = 180.0
HISTORY_S: Final = 300.0
"""For how long Kubernetes expects a list to be continued."""

_JSON: Final = "application/json"
_PROTOBUF: Final = "application/vnd.kubernetes.protobuf"
_ONLY_METADATA: Final = f"{_JSON};as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"


class Fault(Exception):
    """Something that must not happen to Kubernetes. The text is one line."""

    def __init__(self, text: str, status: int = 0) -> None:
        super().__init__(text)
        self.status = status
        """Of HTTP, if the fault is a response."""


class Api:
    """Safe from any thread. A call raises Fault unless it succeeds, and is never repeated."""

    def __init__(self, address: str, cert: Path, token: str) -> None:
        self._address = address
        self._tls = ssl.create_default_context(cafile=cert)
        self._login = {"Authorization": f"Bearer {token}"}
        self._idle: list[HTTPSConnection] = []

    def close(self) -> None:
        while self._idle:
            self._idle.pop().close()

    def _connect(self) -> HTTPSConnection:
        return HTTPSConnection(self._address, timeout=TIMEOUT_S, context=self._tls)

    def call(
        self, method: str, path: str, body: bytes | None = None, media: str = _JSON, content_type: str = ""
    ) -> bytes:
        try:
            connection = self._idle.pop()
        except IndexError:
            connection = self._connect()
        what = f"{method} {path.partition('?')[0]}"
        try:
            headers = {"Accept": media, "Content-Type": content_type or media}
            connection.request(method, path, body, self._login | headers)
            response = connection.getresponse()
            content = response.read()
        except (OSError, HTTPException) as error:
            connection.close()
            raise Fault(f"{what}: {error}") from None
        self._idle.append(connection)
        if response.status >= 300:
            text = b" ".join(re.findall(rb"[ -~]{4,}", content)).decode()[:300]
            raise Fault(f"{what}: status {response.status}: {text}", response.status)
        return content

    def get(self, path: str, media: str = _JSON) -> Any:
        return json.loads(self.call("GET", path, media=media))

    def post(self, path: str, content: object) -> None:
        self.call("POST", path, json.dumps(content).encode())

    def is_ok(self, path: str) -> bool:
        try:
            self.call("GET", path)
        except Fault:
            return False
        return True

    def write_config_map(self, method: str, path: str, name: str, content: bytes) -> None:
        """In protobuf, as Kubernetes' own programs write. JSON would cost the server more than the store does."""
        config_map = _field(1, _field(1, name.encode())) + _field(2, _field(1, b"content") + _field(2, content))
        kind = _field(1, b"v1") + _field(2, b"ConfigMap")
        self.call(method, path, b"k8s\0" + _field(1, kind) + _field(2, config_map), _PROTOBUF)

    @contextmanager
    def watch(self, path: str) -> Iterator[HTTPResponse]:
        """The events from now on, a line of JSON each."""
        version = self.get(path)["metadata"]["resourceVersion"]
        with closing(self._connect()) as connection:
            connection.request("GET", f"{path}?watch=true&resourceVersion={version}", headers=self._login)
            with connection.getresponse() as events:
                yield events

    def server_errors(self) -> list[str]:
        """The server's counts of the requests for objects that it has responded with 500, for any client."""
        lines = self.call("GET", "/metrics", media="text/plain").decode().splitlines()
        errors = [line for line in lines if line.startswith('apiserver_request_total{code="500"')]
        return [line for line in errors if ',resource=""' not in line]


def _field(number: int, content: bytes) -> bytes:
    """A field of protobuf that has a length."""
    head, length = bytearray([number << 3 | 2]), len(content)
    while length > 0x7F:
        head.append(length & 0x7F | 0x80)
        length >>= 7
    return bytes([*head, length]) + content


class PagedList:
    """A list that is read page by page. All pages must show the state at the first one."""

    def __init__(self, api: Api, path: str, limit: int) -> None:
        self._api, self._path, self._limit = api, path, limit
        self._began = time.monotonic()
        self._token = ""
        self._announced = 0
        self.names: set[str] = set()
        self.is_over = False

    def read_page(self) -> None:
        """Raises Fault, except for 410 Gone after five minutes, which only ends the list."""
        self.is_over = True
        query = urlencode({"limit": self._limit, "continue": self._token})
        try:
            page = self._api.get(f"{self._path}?{query}", _ONLY_METADATA)
        except Fault as fault:
            if fault.status != 410:
                raise
            if (age := time.monotonic() - self._began) < HISTORY_S:
                raise Fault(f"410 Gone for a list that began {age:.0f} s ago") from None
            return
        self.names.update(item["metadata"]["name"] for item in page["items"] or [])
        total = len(self.names) + page["metadata"].get("remainingItemCount", 0)
        if self._token and total != self._announced:
            raise Fault(f"a list had {self._announced:,} objects at its first page, and {total:,} at a later one")
        self._announced, self._token = total, page["metadata"].get("continue", "")
        self.is_over = not self._token
