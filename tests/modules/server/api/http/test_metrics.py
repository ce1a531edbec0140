"""The format of the metrics, and the durations that they show."""

import os
import threading
import time
import urllib.request

import pytest
from grpc import StatusCode

from raftkv import RaftNode
from raftkv.common.protocol.metric_table import COUNTER, GAUGE, HISTOGRAM, METRICS, Row
from raftkv.common.rpc.counting.tally import Tally
from raftkv.common.rpc.tls.der import parse_pem
from raftkv.common.rpc.tls.files import Reloading
from raftkv.core.storage.durations import Durations
from raftkv.server.api.http.exposition import histogram, labels, metric, page
from tests.support.certificates import Authority
from tests.support.fake_host import FakeCall
from tests.support.processes import free_addresses, wait_until


def test_page_has_help_and_type_before_the_samples(monkeypatch) -> None:
    monkeypatch.setitem(METRICS, "a", Row(GAUGE, "What it is."))
    monkeypatch.setitem(METRICS, "b", Row(COUNTER, "More.", labels="name z"))
    lines = page([metric("a", 1), metric("b", {labels(z=1, name='a"b\\'): 2})])
    assert (
        lines
        == """\
# HELP a What it is.
# TYPE a gauge
a 1
# HELP b More.
# TYPE b counter
b{name="a\\"b\\\\",z="1"} 2
"""
    )


def test_buckets_of_a_histogram_are_cumulative(monkeypatch) -> None:
    monkeypatch.setitem(METRICS, "t", Row(HISTOGRAM, "Time.", labels="a"))
    times = Durations((0.5, 1.0))
    for seconds in (0.25, 0.75, 0.75, 4.0):
        times.add(seconds)
    assert page([histogram("t", {labels(a=1): times})]).splitlines()[2:] == [
        't_bucket{a="1",le="0.5"} 1',
        't_bucket{a="1",le="1.0"} 3',
        't_bucket{a="1",le="+Inf"} 4',
        't_sum{a="1"} 5.75',
        't_count{a="1"} 4',
    ]


def test_only_the_next_call_is_measured() -> None:
    tally, durations = Tally("unary"), list[float]()
    tally.time_next = durations.append
    for _ in range(2):
        call = FakeCall()
        call.code = StatusCode.OK
        tally.count(call)
        call.cancel()
    assert len(durations) == 1
    assert tally.started == 2


@pytest.mark.parametrize("days", [-1, 5, 365 * 30])
def test_expiry_of_each_certificate_in_a_file_is_known(tmp_path, days):
    """From 2050 on, certificates write the year with four digits."""
    authority = Authority(tmp_path)
    issued, both = authority.issue("node", valid_days=days), tmp_path / "both"
    both.write_bytes(issued.cert.read_bytes() + b"a comment\n" + authority.ca.read_bytes())
    expected = [time.time() + 86400 * days, time.time() + 86400 * 10]
    assert [each.not_after for each in parse_pem(both.read_bytes())] == pytest.approx(expected, abs=60)


@pytest.mark.builtin_transport
@pytest.mark.parametrize("hanging", ["os.statvfs", "raftkv.common.rpc.tls.files.Reloading._stamp"])
def test_scrape_blocks_no_client_while_a_file_system_hangs(tmp_path, monkeypatch, hanging) -> None:
    [address], authority = free_addresses(1), Authority(tmp_path)
    cert, key = authority.issue("member")
    settings = {"PEER_TLS_CA": authority.ca, "PEER_TLS_CERT": cert, "PEER_TLS_KEY": key}
    original, calls, is_over = os.statvfs if hanging == "os.statvfs" else Reloading._stamp, [], threading.Event()

    def hang(path):
        if threading.current_thread().name != "budget":  # that thread measures the disk on its own
            calls.append(path)
        is_over.wait()
        return original(path)

    def has_both() -> bool:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=30) as response:
            text = response.read().decode()
        return "\nraftkv_disk_free_bytes " in text and 'certificate="PEER_TLS_CERT"' in text

    url = f"http://{address}/metrics"
    with RaftNode(1, address, tmp_path / "data", settings) as node:
        wait_until(has_both, "the files have been read")
        monkeypatch.setattr(hanging, hang)
        try:
            wait_until(lambda: has_both() and calls, "a scrape meets the file system that hangs")
            assert has_both(), "the previous values"
            node.client(30).set("key", "value")
            assert len(calls) == 1
        finally:
            is_over.set()
