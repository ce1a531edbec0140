"""Checks whether programs lack rights."""

from __future__ import annotations

from collections.abc import Iterator

from raftkv.doctor.applications import merge_clients
from raftkv.doctor.report import Finding, first_few
from raftkv.doctor.view import ExaminedCluster


def check_denials(view: ExaminedCluster) -> list[Finding]:
    return first_few(_denied(view))


def _denied(view: ExaminedCluster) -> Iterator[Finding]:
    for row in sorted(merge_clients(member.reply.load for member in view.responding), key=lambda row: row.denied_age):
        if row.denied:
            mend = "Correct the program's prefix or its login, or give its user the right."
            yield Finding.of("denied", row.denials, mend)
