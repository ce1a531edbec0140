"""The files of deploy/monitoring: they name metrics that exist, and the alerts fire when due."""

import json
import re
from pathlib import Path

import pytest

from tests.modules.server.api.http.test_metric_table import SERIES
from tests.support.long_tests import slow_test
from tests.support.promtool import needs_promtool, promtool

FOLDER = Path(__file__).resolve().parents[5] / "deploy/monitoring"
ALERTS, DASHBOARD = FOLDER / "alerts.yml", FOLDER / "grafana.json"


def expressions():
    """All expressions of the dashboard, as Grafana sends them."""
    dashboard = json.loads(DASHBOARD.read_text())
    targets = [target for panel in dashboard["panels"] for target in panel.get("targets", [])]
    found = [each["expr"] for each in (*targets, *dashboard["annotations"]["list"])]
    return [
        each.replace("$__rate_interval", "1m").replace("$job", "raftkv").replace("$instance", ".*") for each in found
    ]


@pytest.mark.parametrize("path", [ALERTS, DASHBOARD], ids=lambda path: path.name)
def test_named_metrics_exist(path):
    named = set(re.findall(r"\b(?:etcd|raftkv|grpc|process)_[a-z_]+_[a-z_]+\b", path.read_text()))
    assert len(named) > 15
    assert named - SERIES == set()


def test_panels_of_the_dashboard_do_not_overlap():
    places = [panel["gridPos"] for panel in json.loads(DASHBOARD.read_text())["panels"]]
    cells = [(x, y) for p in places for x in range(p["x"], p["x"] + p["w"]) for y in range(p["y"], p["y"] + p["h"])]
    assert len(cells) == len(set(cells))
    assert max(x for x, _ in cells) == 23


def test_each_alert_has_a_test_and_says_what_to_do():
    alerts = re.findall(r"- alert: (\w+)", ALERTS.read_text())
    assert len(alerts) > 10
    assert set(alerts) == set(re.findall(r"Raftkv\w+", (FOLDER / "alerts_test.yml").read_text()))
    assert len(re.findall(r"description: >-\n +\w", ALERTS.read_text())) == len(alerts)


@slow_test
@needs_promtool
def test_alerts_fire_when_due():
    assert "SUCCESS" in promtool("check", "config", FOLDER / "prometheus.yml")[1]
    status, output = promtool("test", "rules", FOLDER / "alerts_test.yml")
    assert status == 0, output


@needs_promtool
def test_expressions_of_the_dashboard_are_valid(tmp_path):
    rules = [{"record": f"panel:{number}", "expr": each} for number, each in enumerate(expressions())]
    path = tmp_path / "rules.yml"
    path.write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))  # JSON is valid YAML
    status, output = promtool("check", "rules", path)
    assert status == 0, output
