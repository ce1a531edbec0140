"""The commands of the program `raftkv`, as the administrator runs them."""

import io
import shlex
from typing import Final

from benchmarks.full_store.shop import ENDS_SECURITY, NEEDS_MEMBERS, Call, Shop, Table, unused_address
from raftkv.tools.shell.runner import Shell


def _run(shop: Shop, *lines: str) -> str:
    """Return the output of the commands. Raises RuntimeError if one fails."""
    data = io.BytesIO()
    out = io.TextIOWrapper(data, encoding="utf-8", write_through=True)
    shell = Shell(shop.admin, out, as_json=False)
    for line in lines:
        shell.run(line)
    output = data.getvalue().decode()
    has_findings = lines[0].startswith("DOCTOR") and not output.startswith("ERROR")
    if shell.status and not has_findings:
        raise RuntimeError(f"{lines}: {output}")
    return output


def _lines(*lines: str) -> Call:
    return lambda shop: _run(shop, *lines)


def _new_path(shop: Shop) -> str:
    return shlex.quote(str(shop.cluster.directory / f"file-{next(shop.numbers)}"))


def _export_and_import(shop: Shop) -> None:
    path = shop.cluster.directory / "export"
    path.write_text(_run(shop, "EXPORT shop/flags/"))
    _run(shop, f"IMPORT {shlex.quote(str(path))}")


def _lease(shop: Shop) -> None:
    id = _run(shop, "LEASE GRANT 60").strip()
    _run(shop, f"LEASE TTL {id}", f"LEASE REVOKE {id}")


def _release(shop: Shop) -> None:
    with shop.client.lease() as lease:
        token = shop.client.put(f"shop/stuck/{lease.id:x}", "", lease=lease)
        _run(shop, "LOCKS", f"RELEASE shop/stuck --lease {lease.id} --token {token}")


def _change_members(shop: Shop) -> None:
    id = next(shop.numbers)
    _run(shop, f"MEMBER ADD {id}={unused_address()}", f"MEMBER MOVE {id}={unused_address()}", f"MEMBER REMOVE {id}")


_SMALL: Final[dict[str, Call]] = {
    "SET": _lines("SET shop/k 1"),
    "GET": _lines("GET shop/k"),
    "DEL": _lines("SET shop/tmp/a 1", "DEL shop/tmp/a"),
    "DELPREFIX: one key": _lines("SET shop/tmp/a 1", "DELPREFIX shop/tmp/"),
    "SETNX": _lines("SETNX shop/k 1"),
    "CAS": _lines("CAS shop/k 1 1"),
    "MGET": _lines("MGET shop/k shop/seen"),
    "EXISTS": _lines("EXISTS shop/k"),
    "INCR": _lines("INCR shop/count"),
    "INCRX": _lines("INCRX shop/count"),
    "PUT": _lines("PUT shop/seen 1 --ttl 600"),
    "EXPIRE": _lines("EXPIRE shop/seen 600"),
    "TTL": _lines("TTL shop/seen"),
    "KEYS: three": _lines("KEYS shop/flags/"),
    "RANGE: the newest ten": _lines("RANGE shop/events/ --prefix --limit 10 --descending"),
    "WATCH": lambda shop: _run(shop, f"WATCH shop/ --prefix --limit 1 --revision {shop.client.put('shop/k', '1')}"),
    "TXN": _lines("TXN IF shop/k EXISTS THEN SET shop/k 1"),
    "LEASE: GRANT, TTL and REVOKE": _lease,
    "LOCK": _lines("LOCK shop/lock -- true"),
    "LOCKS, RELEASE": _release,
    "ELECT": _lines("ELECT shop/election a -- true"),
    "SCHEDULES": _lines("SCHEDULES"),
    "QUEUES": _lines("QUEUES", "QUEUES shop/backlog"),
    "JOBS": _lines("JOBS shop/backlog --limit 10"),
    "PAUSE, RESUME": _lines("PAUSE shop/backlog", "RESUME shop/backlog"),
    "LIMIT": _lines("LIMIT shop/backlog --running 4 --per-second 50", "LIMIT shop/backlog --none"),
    "ENQUEUE, CANCEL": _lines("ENQUEUE shop/backlog 1 --id a", "CANCEL shop/backlog a"),
    "CANCEL: by force": lambda shop: _run(shop, f"CANCEL shop/backlog {shop.backlog.put(1)} --force"),
    "FAILED: ten": _lines("FAILED shop/backlog --limit 10"),
    "JOB": _lines("JOB shop/backlog 00000000"),
    "DISCARD": lambda shop: _run(shop, f"DISCARD shop/backlog {shop.failed_job()}"),
    "RETRY": lambda shop: _run(shop, f"RETRY shop/backlog {shop.failed_job()}"),
    "STATUS": _lines("STATUS"),
    "TOP": _lines("TOP --once"),
    "DOCTOR": _lines("DOCTOR --production"),
    "CLIENTS": _lines("CLIENTS"),
    "ALARM": _lines("ALARM LIST"),
    "USAGE: three keys": _lines("USAGE shop/flags/"),
    "QUOTA": _lines("QUOTA"),
    "QUOTA: an existing one": _lines("QUOTA shop/ 1GiB"),
    "EXPORT, IMPORT: three keys": _export_and_import,
    "MEMBER: LIST": _lines("MEMBER LIST"),
    "MEMBER: ADD, MOVE and REMOVE": _change_members,
    "USER": _lines("USER LIST"),
    "ROLE": _lines("ROLE LIST"),
    "AUTH": _lines("AUTH STATUS"),
}
_LARGE: Final[dict[str, Call]] = {
    "LEASE: LIST": _lines("LEASE LIST"),
    "BACKUP": lambda shop: _run(shop, f"BACKUP {_new_path(shop)}"),
}
_LEFT_OUT: Final = {"TRANSFER": NEEDS_MEMBERS, "AUTH: DISABLE": ENDS_SECURITY, "HELP, EXIT": "sends no request"}
TABLE: Final = Table("command", _SMALL, _LARGE, _LEFT_OUT)
