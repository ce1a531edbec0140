"""Checks whether the members have denied requests because a client lacks a permission."""

from raftkv.tools.doctor.client_load import describe_denials, merge_clients
from raftkv.tools.doctor.report import Finding, first_few
from raftkv.tools.doctor.view import ExaminedCluster


def check_denials(view: ExaminedCluster) -> list[Finding]:
    """Report one finding for each program that was denied access, however many of its processes were denied."""
    rows = merge_clients(member.reply.load for member in view.responding)
    mend = "Correct the program's key prefix or its login, or grant its user the missing permission."
    return first_few(Finding.of("denied", line, mend) for line in describe_denials(rows))
