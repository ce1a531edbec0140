"""Runs all checks of the command DOCTOR, and sorts the findings: the most important one first."""

__lazy_modules__ = ["raftkv.client.client"]  # a node uses this module for its page

from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Final

from raftkv.client.client import Client
from raftkv.common.protocol.versions import version_key
from raftkv.tools.doctor import (
    application_checks,
    certificate_checks,
    client_checks,
    client_limit_checks,
    cluster_checks,
    folder_checks,
    machine_checks,
    member_checks,
    replication_checks,
    schedule_checks,
    speed_checks,
    store_checks,
)
from raftkv.tools.doctor.finding_table import LEVELS, WARNING
from raftkv.tools.doctor.production_checks import check_production
from raftkv.tools.doctor.report import Finding, Report
from raftkv.tools.doctor.view import ExaminedCluster, examine_cluster

CHECKS: Final[tuple[Callable[[ExaminedCluster], Iterable[Finding]], ...]] = (
    member_checks.check_clusters,
    cluster_checks.check_founding,
    client_limit_checks.check_admission,
    cluster_checks.check_majority,
    cluster_checks.check_addresses,
    member_checks.check_trust,
    member_checks.check_stalls,
    replication_checks.check_replication,
    replication_checks.check_new_connections,
    cluster_checks.check_leader,
    member_checks.check_force_flags,
    member_checks.check_states,
    member_checks.check_alarms,
    cluster_checks.check_clock_speed,
    cluster_checks.check_disks,
    cluster_checks.check_connections,
    cluster_checks.check_reach,
    member_checks.check_files,
    machine_checks.check_member_sizes,
    store_checks.check_state_size,
    store_checks.check_quotas,
    client_limit_checks.check_client_limits,
    store_checks.check_task_data,
    member_checks.check_disk_space,
    machine_checks.check_containers,
    certificate_checks.check_certificates,
    folder_checks.check_folder,
    cluster_checks.check_progress,
    member_checks.check_history,
    member_checks.check_protobuf,
    member_checks.check_packages,
    speed_checks.check_processors,
    speed_checks.check_disk_speed,
    speed_checks.check_response_times,
    member_checks.check_leader_changes,
    member_checks.check_exposure,
    cluster_checks.check_versions,
    cluster_checks.check_settings,
    member_checks.check_bugs,
    application_checks.check_applications,
    schedule_checks.check_schedules,
    client_checks.check_denials,
    speed_checks.check_lease,
    cluster_checks.check_clock_times,
)
"""The checks, the most important one first. Findings of the same level are reported in this order."""


def diagnose(client: Client, production: bool = False) -> Report:
    return (production_report_on if production else report_on)(examine_cluster(client))


def production_report_on(view: ExaminedCluster) -> Report:
    report = report_on(view)
    # The production checks report refused clients over a longer period.
    general = [each for each in report.findings if each.name != "refused_clients"]
    findings = [
        replace(each, level=WARNING) if each.name == "clock_time" else each  # the checklist demands synchronized clocks
        for each in (*general, *check_production(view))
    ]
    return report._replace(findings=sorted(findings, key=lambda each: LEVELS.index(each.level)), allows_notices=True)


def report_on(view: ExaminedCluster) -> Report:
    findings = [finding for check in CHECKS for finding in check(view)]
    findings.sort(key=lambda finding: LEVELS.index(finding.level))
    return Report(findings, _summary(view), [*speed_checks.figures(view)])


def _summary(view: ExaminedCluster) -> str:
    newest = view.newest
    leader = f"member {newest.id} leads" if newest.reply.serving or newest.reply.lease_wait_ms else "none leads"
    if view.hidden_leader is not None:
        leader = f"member {view.hidden_leader.id} leads"
    versions = sorted({member.reply.version for member in view.responding}, key=version_key)
    version = f", version {' and '.join(versions)}" if versions else ""
    return f"{len(view.responding)} of {len(view.members)} members respond, {leader}{version}"
