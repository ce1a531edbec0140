"""The commands EXPORT and IMPORT: keys as JSON lines, with their values and times to live."""

from __future__ import annotations

import json
import os
import sys
from base64 import b64decode, b64encode
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any, BinaryIO, Final

from raftkv.cli.commands.file_names import to_file_name
from raftkv.cli.commands.keys import read_pages
from raftkv.cli.commands.old_keys import from_backup, from_history, live_ttls, restorable
from raftkv.cli.responses import JsonLines, shown_keys
from raftkv.cli.streams import is_terminal
from raftkv.cli.words import UsageError, shown, to_bytes, to_text
from raftkv.client.arguments import as_bytes, checked_ttl, range_of_prefix
from raftkv.client.client import Client
from raftkv.client.errors import Error, NotApplied, OutcomeUnknown
from raftkv.client.internal import call_leader, run_on_store
from raftkv.client.keys.transactions import Absent, Put
from raftkv.client.store import RemoteStore
from raftkv.protocol.checks import MAX_OPERATIONS, MAX_REQUEST_BYTES
from raftkv.protocol.operations import MAX_TTL_S
from raftkv.protocol.progress import counting
from raftkv.protocol.text_file import NotText, has_foreign_bytes, read_lines
from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.raft_pb2 import OldKey

_BATCH_BYTES: Final = 512 << 10
_BASE64: Final = "_base64"
_FIELDS: Final = {"key", "key" + _BASE64, "value", "value" + _BASE64, "ttl"}


def export_keys(
    client: Client, prefix: bytes = b"", revision: int | None = None, backup: Path | None = None, jobs: bool = False
) -> Iterator[JsonLines]:
    if backup is not None:
        yield from _lines_of(restorable(_counted(from_backup(backup, prefix, revision)), jobs))
    elif revision is not None:
        yield from _lines_of(restorable(_counted(from_history(client, prefix, revision)), jobs))
    elif jobs:
        raise UsageError("--jobs needs --revision or --backup: a plain EXPORT has all keys")
    else:
        with _counting_keys() as progress:
            yield from _export_current(client, prefix, progress)


def _counting_keys() -> AbstractContextManager[Callable[[int], None]]:
    """Show the progress, unless the exported lines appear on the terminal themselves."""
    return counting("keys read", is_wanted=sys.stdout is not None and not is_terminal(sys.stdout))


def _counted(keys: Iterable[OldKey]) -> Iterator[OldKey]:
    with _counting_keys() as progress:
        for count, key in enumerate(keys, 1):
            yield key
            progress(count)


def _export_current(client: Client, prefix: bytes, progress: Callable[[int], None]) -> Iterator[JsonLines]:
    seconds_left: dict[int, int | None] = {0: 0}  # by lease; keys that share one get the same time
    revision = count = 0
    for page in read_pages(client, *range_of_prefix(prefix)):
        revision = revision or page.revision
        if leases := [*{entry.lease for entry in page if entry.lease not in seconds_left}]:
            seconds_left.update(zip(leases, run_on_store(client, RemoteStore.times_to_live, leases), strict=True))
        # A key's lease may be gone because the key was overwritten or deleted after the exported revision, although it
        # had not expired. The history has the time to live of such keys.
        unknown = [entry.key for entry in page if seconds_left[entry.lease] is None]
        former_ttls = live_ttls(client, unknown[0], unknown[-1], revision) if unknown else {}
        lines = []
        for entry in page:
            if (seconds := seconds_left[entry.lease]) is not None:
                lines.append(_line(entry.key, entry.value, max(seconds, 1) if entry.lease else 0))
            elif entry.key in former_ttls:
                # Subtract a second, since times to live from the history are rounded up, and those of leases are
                # rounded down.
                seconds = former_ttls[entry.key] - 1
                lines.append(_line(entry.key, entry.value, max(seconds, 1)))
        if lines:
            yield JsonLines(b"\n".join(lines))
        count += len(page)
        progress(count)


def _lines_of(keys: Iterable[OldKey]) -> Iterator[JsonLines]:
    lines = bytearray()
    for each in keys:
        lines += _line(each.key, each.value, each.ttl) + b"\n"
        if len(lines) >= _BATCH_BYTES:
            yield JsonLines(lines[:-1])
            lines.clear()
    if lines:
        yield JsonLines(lines[:-1])


def _line(key: bytes, value: bytes, ttl: int) -> bytes:
    fields = {**_field("key", key), **_field("value", value), **({"ttl": ttl} if ttl else {})}
    return json.dumps(fields, ensure_ascii=False).encode()


def _field(name: str, data: bytes) -> dict[str, str]:
    """Return a JSON field with the data as text, or in Base64 if it is not UTF-8.

    Unlike `--json`, this avoids lone surrogates: tools such as jq replace them, which would change the data.
    """
    try:
        return {name: data.decode()}
    except UnicodeDecodeError:
        return {name + _BASE64: b64encode(data).decode()}


def import_keys(client: Client, path: bytes = b"", missing: bool = False) -> str:
    """Check all lines, and then write the keys."""
    name = to_file_name(path)
    if os.path.isdir(os.path.expanduser(name)):
        raise UsageError(f"{name} is a directory: name a file with the output of EXPORT")
    try:
        with counting("lines checked") as progress:
            if name:
                with open(os.path.expanduser(name), "rb") as file:
                    puts = _parse(file, progress)
            elif sys.stdin is None or is_terminal(sys.stdin):
                raise UsageError("expected IMPORT path, or the lines of EXPORT on standard input")
            else:
                puts = _parse(sys.stdin.buffer, progress)
    except OSError as error:
        raise UsageError(f"{name or 'standard input'}: {error.strerror}") from None
    except NotText as error:
        raise UsageError(f"{name or 'standard input'} {error}") from None
    if not puts:
        return "OK: 0 keys, since the input is empty"
    with counting(f"of {len(puts):,} keys done") as progress:
        return _import_missing(client, puts, progress) if missing else _import_all(client, puts, progress)


def _import_all(client: Client, puts: list[Put], progress: Callable[[int], None]) -> str:
    done = 0
    batches = deque(_batches(puts))
    while batches:
        batch = batches.popleft()
        try:
            _write(client, batch)
        except Error as error:
            if isinstance(error, NotApplied) and error.code == "INVALID_ARGUMENT" and (half := len(batch) // 2):
                batches.extendleft([batch[half:], batch[:half]])  # the cluster's limits may be below the default ones
                continue
            raise _failure(error, batch[0], done, len(puts)) from None
        done += len(batch)
        progress(done)
    return f"OK: {shown_keys(done)}"


def _import_missing(client: Client, puts: list[Put], progress: Callable[[int], None]) -> str:
    """Write the keys that do not exist yet.

    Each key is a separate write, so jobs keep their order, and a retried request still reports its result.
    """
    done = tried = 0
    for batch in _batches(puts):
        failures: list[tuple[Error, Put]] = []
        for put, future in [(put, client.set_if_absent_async(put.key, put.value, put.ttl)) for put in batch]:
            try:
                is_large = isinstance(refusal := future.exception(), NotApplied) and refusal.code == "INVALID_ARGUMENT"
                done += _write_large_if_absent(client, put) if is_large else future.result()
            except Error as error:
                failures.append((error, put))
        if failures:
            raise _failure(*max(failures, key=lambda each: isinstance(each[0], OutcomeUnknown)), done, len(puts))
        tried += len(batch)
        progress(tried)
    return f"OK: {shown_keys(done)}; {len(puts) - done} existed already"


def _failure(error: Error, put: Put, done: int, total: int) -> Error:
    kind = NotApplied if isinstance(error, NotApplied) and not done else OutcomeUnknown
    advice = "the import may be repeated"
    is_huge = error.code == "RESOURCE_EXHAUSTED" and len(put.value) > MAX_REQUEST_BYTES
    if error.code == "INVALID_ARGUMENT" or is_huge:
        advice = f"the next is {shown(to_text(as_bytes('key', put.key)))} (see MAX_REQUEST_BYTES)"
    return kind(f"{done} of {shown_keys(total)} are imported, and {advice}; then: {error}", error.code)


def _write(client: Client, batch: list[Put]) -> None:
    try:
        client.transaction(then=batch)
    except NotApplied as error:
        if error.code != "INVALID_ARGUMENT" or len(batch) > 1:
            raise
        request = _large_put(client, batch[0])
        call_leader(client, "/etcdserverpb.KV/Put", request)


def _write_large_if_absent(client: Client, put: Put) -> bool:
    write = rpc.RequestOp(request_put=_large_put(client, put))
    request = rpc.TxnRequest(compare=[Absent(put.key).compare()], success=[write])
    data = call_leader(client, "/etcdserverpb.KV/Txn", request)
    is_written = rpc.TxnResponse.FromString(data).succeeded
    if put.ttl and not is_written:
        run_on_store(client, RemoteStore.revoke, write.request_put.lease)
    return is_written


def _large_put(client: Client, put: Put) -> rpc.PutRequest:
    """Return a Put of etcd's API, for a large value.

    That API accepts values above MAX_VALUE_BYTES, so an export may contain them.
    """
    lease = run_on_store(client, RemoteStore.grant, checked_ttl(put.ttl)).ID if put.ttl else 0
    return rpc.PutRequest(key=as_bytes("key", put.key), value=as_bytes("value", put.value), lease=lease)


def _parse(source: BinaryIO, progress: Callable[[int], None]) -> list[Put]:
    """Parse the lines of an export. If a key occurs twice, the last line wins. Raises UsageError or NotText."""
    puts = {}
    for number, line in enumerate(read_lines(source, lambda text: text.lstrip()[:1] in ("", "{")), 1):
        progress(number)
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
    key = _bytes_in(fields, "key")
    ttl = fields.get("ttl")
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
            batch = []
            size = len(put.key) + len(put.value)
        batch.append(put)
    if batch:
        yield batch
