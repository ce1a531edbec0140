"""Gives a node the checks of DOCTOR for its web page. The server imports no tool, so its starter passes them in."""

from raftkv.server.node.apis import Diagnose
from raftkv.server.services.server import Server


def page_checks(server: Server) -> Diagnose:
    from raftkv.tools.doctor.page_report import PageReport  # here, because most nodes never show their page

    return PageReport(server).report
