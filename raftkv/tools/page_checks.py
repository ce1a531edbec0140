"""Gives a node the checks of DOCTOR for its web page. The server imports no tool, so its starter passes them in."""

__lazy_modules__ = ["raftkv.tools.doctor.page_report"]

from raftkv.server.api.http.metrics import Metrics
from raftkv.server.node.apis import Diagnose
from raftkv.server.services.server import Server
from raftkv.tools.doctor.page_report import PageReport


def page_checks(server: Server, metrics: Metrics) -> Diagnose:
    return PageReport(server, metrics).report
