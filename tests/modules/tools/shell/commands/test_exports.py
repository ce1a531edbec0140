"""The commands EXPORT and IMPORT."""

import json
import random
import signal
from unittest.mock import ANY

import pytest

from raftkv import Delete, NotApplied, Put
from raftkv.client.store import RemoteStore
from raftkv.tools.shell.commands.export_lines import ExportedKey, encode_line
from raftkv.tools.shell.commands.exports import export_keys, import_keys
from raftkv.tools.shell.main import main
from tests.support.processes import Cluster, free_addresses, wait_until
from tests.support.programs import run_main


def test_any_bytes_come_back_from_several_pages_and_batches(run, client):
    rng = random.Random(1)
    pairs = {b"a/" + rng.randbytes(4): rng.randbytes(rng.randrange(3)) for _ in range(600)}
    pairs |= {b"a/large%d" % n: b"\xff" * 700_000 for n in range(3)} | {b"a/": '"\n\u2028'.encode()}
    for future in [client.set_async(*pair) for pair in [*pairs.items(), (b"a0", b"outside")]]:
        future.result()
    exported = run("export", "a/")
    client.delete_prefix(all=True)
    assert run("import", stdin=exported.out).out == b"OK: %d keys\n" % len(pairs)
    assert {entry.key: entry.value for entry in client.range()} == pairs
    assert run("--json", "export").out == exported.out


def test_text_stays_text_and_keys_keep_their_time_to_live(run, client, tmp_path):
    client.transaction(then=[Put("colour", "grün"), Put(b"\xff", b"\xfe", ttl=5000)])
    out = run("export").out
    first, second = out.decode().splitlines()
    assert first == '{"key": "colour", "value": "grün"}'
    expiry = {"ttl": pytest.approx(4700, abs=300), "deadline": ANY}
    assert json.loads(second) == {"key_base64": "/w==", "value_base64": "/g==", **expiry}
    client.delete_prefix(all=True)
    (tmp_path / "file").write_bytes(b'{"key": "colour", "value": "replaced by a later line"}\r\n\n' + out)
    assert run("import", tmp_path / "file").out == b"OK: 2 keys\n"
    assert (client.get("colour"), client.ttl("colour")) == ("grün".encode(), None)
    assert 4400 < client.ttl(b"\xff") <= 5000


def test_export_without_keys_says_so_and_shows_how_to_write_a_file(run, client):
    client.set("key", "value")
    done = run("EXPORT", "data.jsonl")
    assert (done.status, done.out) == (0, b"")
    assert b"begins with 'data.jsonl'" in done.errors
    assert b"EXPORT [prefix] > data.jsonl" in done.errors
    assert run("EXPORT", "k").errors == b""


def test_export_is_of_one_revision(run, client, monkeypatch):
    monkeypatch.setattr("raftkv.client.keys.scan._FEW_KEYS", 1)
    client.transaction(then=[Put("a", "old"), Put("b", "old")])
    pages = export_keys(client)
    next(pages)
    client.transaction(then=[Put("b", "new"), Put("c", "new")])
    assert [*map(json.loads, pages)] == [{"key": "b", "value": "old"}]


def test_pages_get_smaller_for_large_values_and_after_a_timeout(run, client, monkeypatch):
    """The leader ignores `max_bytes` here, as one of 2.0.0 does."""
    client.transaction(then=[Put(f"a{n:02}", "") for n in range(16)])
    for n in range(20):
        client.set(f"b{n:02}", b"v" * 1_000_000)
    new_call, limits = RemoteStore._method_call, []

    def slow_for_many(store, method, request, *rest):
        limits.append(request.limit)
        if request.limit > 16:
            raise NotApplied("no response in time", "DEADLINE_EXCEEDED")
        request.max_bytes = 0
        return new_call(store, method, request, *rest)

    monkeypatch.setattr(RemoteStore, "_method_call", slow_for_many)
    assert sum(len(page.splitlines()) for page in export_keys(client)) == 36
    assert limits == [16, 64, 16, 2, 2]


@pytest.mark.parametrize("key", ["plain", 'a"\\\n\0\x7f ä\u2028😀', "q/.jobs/1"])
def test_exported_line_is_what_the_json_library_writes(key):
    fields = {"key": key, "value_base64": "/w==", "ttl": 5, "deadline": "1970-01-01T00:00:01.500Z"}
    fields |= {"created": 7} if ".jobs" in key else {}
    line = encode_line(ExportedKey(key.encode(), b"\xff", 7, 5, 1.5))
    assert line.decode() == json.dumps(fields, ensure_ascii=False)


@pytest.mark.parametrize(
    "line",
    [
        *(b'{"key": "b", "val', b"\xff", b"[]", b'{"key": "b"}', b'{"key": "", "value": ""}'),
        *(b'{"key": "b", "value": 1}', b'{"key": "b", "value_base64": "?"}', b'{"key": "b", "value": "", "ttl": 0}'),
        *(b'{"key": "b", "value": "", "tll": 5}', b'{"key": "b", "value": "", "value_base64": ""}'),
        *(b'{"key": "b", "value": "", "deadline": 5}', b'{"key": "b", "value": "", "deadline": "2027-01-31T12:00:00"}'),
        b'{"key": "b", "value": "", "created": "7"}',
    ],
)
def test_bad_line_is_named_and_nothing_is_written(run, client, line):
    done = run("import", stdin=b'{"key": "a", "value": ""}\n' + line)
    assert (done.status, done.out.count(b"\n"), client.keys()) == (1, 1, [])
    assert done.out.startswith(b"ERROR INVALID_ARGUMENT: line 2")


def test_file_in_a_legacy_encoding_is_refused_with_the_fix(run):
    done = run("import", stdin='{"key": "colour", "value": "grün"}'.encode("cp1252"))
    assert done.out.startswith(b"ERROR INVALID_ARGUMENT: line 1 is not in UTF-8: save the file in that encoding")


def test_value_that_only_etcds_api_takes_is_imported(run, client):
    large = "v" * 1_400_000
    lines = [{"key": "a", "value": large}, {"key": "b", "value": large, "ttl": 5000}, {"key": "c", "value": "small"}]
    assert run("import", stdin="\n".join(map(json.dumps, lines)).encode()).out == b"OK: 3 keys\n"
    assert [client.get(key).decode() for key in "abc"] == [large, large, "small"]
    assert (client.ttl("a"), client.ttl("b")) == (None, pytest.approx(4700, abs=300))


@pytest.mark.parametrize("large", [2 << 20, 20 << 20])
def test_import_that_fails_midway_says_how_far_it_got(run, large):
    lines = [json.dumps({"key": key, "value": "v" * size}) for key, size in (("a", 1), ("b", large))]
    done = run("--json", "import", stdin="\n".join(lines).encode())
    reply = json.loads(done.out)
    assert (done.status, reply["outcome"]) == (1, "unknown")
    advice = f"'b' with its value of {large >> 20} MiB is too large (see MAX_REQUEST_BYTES)"
    assert reply["error"] == f"1 of 2 keys are imported, and {advice}"


def test_import_adapts_to_lower_limits(tmp_path):
    pairs = {b"%02d" % number: b"v" * 300 * number for number in range(20)}
    lines = "\n".join(json.dumps({"key": key.decode(), "value": value.decode()}) for key, value in pairs.items())
    with Cluster(tmp_path, 1, {"MAX_TXN_OPS": 3, "MAX_VALUE_BYTES": 4096}, is_forked=True) as node:
        node.start()
        assert run_main(main, *node.addresses, "import", stdin=lines.encode()).out == b"OK: 20 keys\n"
        with node.client() as client:
            assert {entry.key: entry.value for entry in client.range()} == pairs


def test_error_of_an_export_is_not_among_its_lines():
    done = run_main(main, *free_addresses(1), "--timeout", "0.1", "export")
    assert (done.status, done.out) == (1, b"")
    assert done.errors.startswith(b"ERROR ")


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_import_reads_any_encoding_and_line_end(run, client, tmp_path, encoding, end):
    lines = ['{"key": "a", "value": "\u010a\u2028ä"}', '{"key": "b", "value": "2"}', ""]
    (tmp_path / "keys").write_bytes(end.join(lines).encode(encoding))
    assert import_keys(client, bytes(tmp_path / "keys")) == "OK: 2 keys"
    assert (client.get("a").decode(), client.get("b")) == ("\u010a\u2028ä", b"2")


def test_times_to_live_take_few_calls(run, client, monkeypatch):
    async def call(store, method, request, *others):
        if method == "LeaseTimeToLive":
            calls.append(request)
        return await original(store, method, request, *others)

    ttls = {f"{number:04}": 1000 * (number + 1) for number in range(1000)}
    for future in [client.set_async(key, "", ttl=ttl) for key, ttl in ttls.items()]:
        future.result()
    calls = []
    original = RemoteStore._call
    monkeypatch.setattr(RemoteStore, "_call", call)
    lines = [json.loads(line) for page in export_keys(client) for line in page.splitlines()]
    assert {line["key"]: line["ttl"] // 1000 * 1000 + 1000 for line in lines} == ttls
    assert [len(call.IDs) for call in calls] == [16, 64, 256, 500, 164]


def test_key_with_a_time_to_live_is_exported_although_it_changes_meanwhile(run, client, monkeypatch):
    monkeypatch.setattr("raftkv.client.keys.scan._FEW_KEYS", 1)
    client.transaction(then=[Put("a", ""), Put("b", "old", ttl=5000), Put("d", "old", ttl=5000)])
    with client.lease(600) as lease:
        client.put("c", "", lease.id)
        client.set("expires", "", ttl=1)
        pages = export_keys(client)
        next(pages)
    client.transaction(then=[Put("b", "new", ttl=9000), Delete("d")])
    wait_until(lambda: not client.exists("expires"), "the key has expired")
    lines = [json.loads(line) for page in pages for line in page.splitlines()]
    assert lines == [{"key": key, "value": "old", "ttl": pytest.approx(4700, abs=300), "deadline": ANY} for key in "bd"]


def test_interrupted_export_says_that_it_is_incomplete(run, client, monkeypatch):
    client.set("k", "")
    monkeypatch.setattr("raftkv.tools.shell.runner.Shell._print_each", lambda *_: signal.raise_signal(signal.SIGINT))
    done = run("export")
    assert done.status == 130
    assert b"its output is incomplete" in done.errors
