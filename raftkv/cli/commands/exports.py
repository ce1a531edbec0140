"""The commands EXPORT and IMPORT: keys as JSON lines, with their values and times to live."""

from __future__ import annotations

import json
import os
import sys
import time
from base64 import b64decode, b64encode
from collections import deque
from collections.abc import Iterable, Iterator
from functools import cache
from typing import Any, BinaryIO, Final

from raftkv.cli.responses import JsonLines, shown_keys
from raftkv.cli.words import UsageError, shown, to_bytes, to_text
from raftkv.client.arguments import as_bytes, checked_ttl, range_of_prefix
from raftkv.client.client import Client
from raftkv.client.errors import Error, NotApplied, OutcomeUnknown
from raftkv.client.keys.entries import Entries
from raftkv.client.keys.transactions import Put
from raftkv.protocol.checks import MAX_OPERATIONS, MAX_REQUEST_BYTES
from raftkv.protocol.operations import MAX_TTL_S
from raftkv.protocol.text_file import NotText, has_foreign_bytes, read_lines
from raftkv.wire.etcd import rpc_pb2 as rpc

_FEW_KEYS: Final = 4
_PAGE_KEYS: Final = 256
_PAGE_BYTES: Final = 4 << 20
_BATCH_BYTES: Final = 512 << 10
_BASE64: Final = "_base64"
_FIELDS: Final = {"key", "key" + _BASE64, "value", "value" + _BASE64, "ttl"}


def export_keys(client: Client, prefix: bytes = b"") -> Iterator[JsonLines]:
    portal = client._portal
    seconds_left = cache(lambda lease: portal.call(portal.store.time_to_live(lease)))
    for page in _pages(client, prefix):
        lines = []
        for entry in page:
            fields: dict[str, object] = {**_field("key", entry.key), **_field("value", entry.value)}
            if entry.lease:
                if (seconds := seconds_left(entry.lease)) is None:
                    continue  # it has expired meanwhile
                fields["ttl"] = max(seconds, 1)
            lines.append(json.dumps(fields, ensure_ascii=False))
        if lines:
            yield JsonLines("\n".join(lines).encode())


def _pages(client: Client, prefix: bytes) -> Iterator[Entries]:
    """Read all pages at the revision of the first. A request can limit only the number of keys, so the sizes in one
    page decide the limit of the next, and a page that turns out too large is asked for again with few keys."""
    (start, end), revision, limit = range_of_prefix(prefix), None, _FEW_KEYS
    while True:
        try:
            page = client.range(start, end, limit=limit, revision=revision)
        except Error as error:
            if limit == _FEW_KEYS or error.code not in ("DEADLINE_EXCEEDED", "RESOURCE_EXHAUSTED"):
                raise
            limit = _FEW_KEYS
            continue
        if not page:
            return
        yield page
        start, revision = page[-1].key + b"\0", revision or page.revision
        largest = max(len(entry.key) + len(entry.value) for entry in page)
        limit = max(_FEW_KEYS, min(_PAGE_BYTES // largest, _PAGE_KEYS))


def _field(name: str, data: bytes) -> dict[str, str]:
    """Unlike `--json`, this avoids lone surrogates: tools such as jq replace them, which would change the data."""
    try:
        return {name: data.decode()}
    except UnicodeDecodeError:
        return {name + _BASE64: b64encode(data).decode()}


def import_keys(client: Client, path: bytes = b"") -> str:
    """Check all lines, and then write the keys."""
    name = os.fsdecode(path)
    try:
        if name:
            with open(os.path.expanduser(name), "rb") as file:
                puts = _parse(file)
        elif sys.stdin is None or sys.stdin.isatty():
            raise UsageError("expected IMPORT path, or the lines of EXPORT on standard input")
        else:
            puts = _parse(sys.stdin.buffer)
    except OSError as error:
        raise UsageError(f"{name or 'standard input'}: {error.strerror}") from None
    except NotText as error:
        raise UsageError(f"{name or 'standard input'} {error}") from None
    if not puts:
        return "OK: 0 keys, since the input is empty"
    done, batches = 0, deque(_batches(puts))
    while batches:
        batch = batches.popleft()
        try:
            _write(client, batch)
        except Error as error:
            if isinstance(error, NotApplied) and error.code == "INVALID_ARGUMENT" and (half := len(batch) // 2):
                batches.extendleft([batch[half:], batch[:half]])  # the cluster's limits may be below the default ones
                continue
            kind = NotApplied if isinstance(error, NotApplied) and not done else OutcomeUnknown
            advice = "the import may be repeated"
            is_huge = error.code == "RESOURCE_EXHAUSTED" and len(batch[0].value) > MAX_REQUEST_BYTES
            if error.code == "INVALID_ARGUMENT" or is_huge:
                advice = f"the next is {shown(to_text(as_bytes('key', batch[0].key)))} (see MAX_REQUEST_BYTES)"
            text = f"{done} of {shown_keys(len(puts))} are imported, and {advice}; then: {error}"
            raise kind(text, error.code) from None
        done += len(batch)
    return f"OK: {shown_keys(done)}"


def _write(client: Client, batch: list[Put]) -> None:
    try:
        client.transaction(then=batch)
    except NotApplied as error:
        if error.code != "INVALID_ARGUMENT" or len(batch) > 1:
            raise
        # etcd's API takes values above MAX_VALUE_BYTES, so an export may have them.
        put = batch[0]
        lease = client._run(client._store.grant(checked_ttl(put.ttl))).ID if put.ttl else 0
        request = rpc.PutRequest(key=as_bytes("key", put.key), value=as_bytes("value", put.value), lease=lease)
        client._administration.call_leader("/etcdserverpb.KV/Put", request, time.monotonic() + client._timeout)


def _parse(source: BinaryIO) -> list[Put]:
    """Of several lines with the same key, the last one counts. Raises UsageError or NotText."""
    puts = {}
    for number, line in enumerate(read_lines(source, lambda text: text.lstrip()[:1] in ("", "{")), 1):
        if has_foreign_bytes(line):
            raise UsageError(f"line {number} is not JSON in UTF-8")
        try:
            if line.strip():
                put = _put_of(json.loads(line))
                puts[put.key] = put
        except (json.JSONDecodeError, RecursionError):
            raise UsageError(f"line {number} is not JSON in UTF-8") from None
        except ValueError as error:
            raise UsageError(f"line {number}: {error}") from None
    return [*puts.values()]


def _put_of(fields: Any) -> Put:
    if not isinstance(fields, dict) or not fields.keys() <= _FIELDS:
        raise ValueError(f"expected an object with no other fields than {', '.join(sorted(_FIELDS))}")
    key, ttl = _bytes_in(fields, "key"), fields.get("ttl")
    if not key:
        raise ValueError("the key is empty")
    if ttl is not None and not (type(ttl) is int and 0 < ttl <= MAX_TTL_S):
        raise ValueError(f"ttl is not a whole number of seconds from 1 to {MAX_TTL_S}")
    return Put(key, _bytes_in(fields, "value"), ttl=ttl)


def _bytes_in(fields: dict[str, Any], name: str) -> bytes:
    match fields.get(name), fields.get(name + _BASE64):
        case str(text), None:
            return to_bytes(text)
        case None, str(text):
            return b64decode(text, validate=True)
    raise ValueError(f"expected a string in either {name} or {name}{_BASE64}")


def _batches(puts: Iterable[Put]) -> Iterator[list[Put]]:
    batch: list[Put] = []
    size = 0
    for put in puts:
        size += len(put.key) + len(put.value)
        if batch and (len(batch) == MAX_OPERATIONS or size > _BATCH_BYTES):
            yield batch
            batch, size = [], len(put.key) + len(put.value)
        batch.append(put)
    if batch:
        yield batch
