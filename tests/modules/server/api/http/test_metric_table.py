"""The nodes, DOCTOR and the manual agree with the table of metrics."""

import ast
import re
import sys
from urllib.request import urlopen

import pytest

from raftkv.common.protocol.metric_table import COUNTER, GAUGE, HISTOGRAM, METRICS, TOPICS, check_declared
from raftkv.testing import RaftCluster
from raftkv.tools.doctor.view import ExaminedMember
from raftkv.tools.shell.commands.backups import METRIC as BACKUP_METRIC
from tests.support.long_tests import quick_test
from tests.support.processes import ROOT, wait_until

METRIC_OF = {name: name for name in METRICS} | {
    f"{name}_{part}": name
    for name, row in METRICS.items()
    if row.kind == HISTOGRAM
    for part in ("bucket", "sum", "count")
}
SERIES = set(METRIC_OF)
NAME = r"(?:raftkv|etcd|grpc_server|process|os_fd)_[a-z_]+"


@quick_test
def test_source_names_only_declared_metrics():
    """It also finds a misspelled name in a branch that no test reaches."""
    texts = [path.read_text("utf-8") for path in (ROOT / "raftkv").rglob("*.py")]
    users = [text for text in texts if re.search(r"\b(metric|histogram|labelled|metrics\.get)\(", text)]
    assert len(users) > 10
    assert {name for text in users for name in re.findall(rf"""["']({NAME})["'{{]""", text)} - SERIES == set()
    for node in (node for text in users for node in ast.walk(ast.parse(text))):
        match node:
            case ast.Call(ast.Name("metric" | "histogram" as function), [ast.Constant(name), _]):
                assert (METRICS[name].kind == HISTOGRAM) == (function == "histogram"), name
            case ast.Call(ast.Attribute(attr="metric"), [ast.Constant(name), *_], labels):
                check_declared(name, [label.arg for label in labels])
            case ast.Call(ast.Attribute(attr="labelled"), [ast.Constant(name), ast.Constant(label)]):
                check_declared(name, [label])


@quick_test
@pytest.mark.parametrize(
    ("name", "labels"), [("raftkv_trem", {}), ("raftkv_peer_reachable", {}), ("raftkv_peer_reachable", {"id": 1})]
)
def test_check_that_reads_an_undeclared_metric_fails(name, labels):
    with pytest.raises(LookupError, match=name):
        ExaminedMember(1, "a:1").metric(name, **labels)


@quick_test
def test_each_name_is_declared_once_and_fits_its_type():
    assert sum(map(len, TOPICS.values())) == len(METRICS)
    assert [name for name, row in METRICS.items() if row.kind == (GAUGE if name.endswith("_total") else COUNTER)] == []


@quick_test
def test_operators_manual_names_only_declared_metrics():
    text = "".join(path.read_text("utf-8") for path in (ROOT / "docs/operating").glob("*.md"))
    assert set(re.findall(r"\braftkv_[a-z]+_[a-z_]*[a-z]\b", text)) - SERIES == set()


@pytest.mark.builtin_transport
@pytest.mark.skipif(sys.platform != "linux", reason="some metrics of the process need /proc")
def test_members_report_each_metric_with_its_declared_labels():
    pages = []

    def scrape():
        for address in cluster.addresses:
            with urlopen(f"http://{address}/livez"), urlopen(f"http://{address}/metrics") as response:
                pages.append(response.read().decode())
        return all(f"\n{name}" in "".join(pages) for name in ("raftkv_disk_free_bytes", "raftkv_queue_jobs"))

    with RaftCluster(2) as cluster:
        cluster.client().set_quota("a/", 10_000)
        cluster.client().queue("jobs").put(1)
        wait_until(scrape, "the metrics that other threads read have arrived")
    text = "".join(pages)
    assert {METRIC_OF[name] for name in re.findall(r"(?m)^# TYPE (\w+)", text)} == METRICS.keys() - {BACKUP_METRIC}
    for name, rest in re.findall(r"(?m)^(\w+)(.*)", text):
        check_declared(METRIC_OF[name], set(re.findall(r'(\w+)="', rest)) - {"le"})
