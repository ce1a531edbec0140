"""Checks that no certificate is about to expire, and that the members use their current TLS files."""

from __future__ import annotations

import os
import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from raftkv.client.access.layout import CLIENT_CRL, PEER_CRL, PROFILE_CERT
from raftkv.client.internal import cluster_of
from raftkv.doctor.finding_table import CRITICAL, NOTICE, WARNING
from raftkv.doctor.profiles import admin_folder, other_profiles, why_locked_out
from raftkv.doctor.report import Finding, some
from raftkv.doctor.view import ExaminedCluster, ExaminedMember
from raftkv.rpc.tls.der import WARNING_DAYS, parse_pem
from raftkv.rpc.tls.files import PemFile, TlsError
from raftkv.rpc.tls.revocation import read_revoked

_DAY_S: Final = 86400
_OF_CLIENTS: Final = "raftkv_client_certificate_expiry_timestamp_seconds"
_RENEW: Final = "Renew them (raftkv setup DIR --renew), and copy them to the clients, which need no restart."


def check_certificates(view: ExaminedCluster) -> Iterator[Finding]:
    for member in view.responding:
        yield from _check_member(member)
    yield from _check_recent_clients(view)
    yield from _check_files(view)
    if (admin := admin_folder(view)) is not None:
        yield from _check_list(view, admin / CLIENT_CRL, "TLS_CRL")
        yield from _check_list(view, admin / PEER_CRL, "PEER_TLS_CRL")


def _days_left(member: ExaminedMember, end: float) -> float:
    return (end - member.clocks[-1].time) / _DAY_S


def _expires(days: float) -> str:
    count = round(abs(days))
    span = "less than a day" if abs(days) < 1 else f"{count} day{'s' * (count > 1)}"
    return f"expired {span} ago" if days < 0 else f"expires in {span}"


def _check_member(member: ExaminedMember) -> Iterator[Finding]:
    ends = member.labelled("raftkv_certificate_expiry_timestamp_seconds", "certificate")
    left = sorted((_days_left(member, end), setting) for setting, end in ends.items())
    if near := [(days, setting) for days, setting in left if days < WARNING_DAYS]:
        listed = ", ".join(f"{setting} {_expires(days)}" for days, setting in near)
        level = CRITICAL if near[0][0] < 1 else WARNING
        option = "--replace-cas trust" if any(setting.endswith("_CA") for _, setting in near) else "--renew"
        advice = f"Replace the files (raftkv setup DIR {option}); the node reloads them automatically."
        yield Finding.of("certificate", f"{member.name}: {listed}", advice, [member.id], level=level)
    report = member.reply.certificates
    for reason in dict.fromkeys([*report.for_clients.refused, *report.for_members.refused]):
        advice = "Correct the files before the node restarts, since it may not start with them."
        yield Finding.of("refused_files", f"{member.name} keeps its old TLS files: {reason}", advice, [member.id])


def _check_recent_clients(view: ExaminedCluster) -> Iterator[Finding]:
    first = [_days_left(member, end) for member in view.responding if (end := member.metric(_OF_CLIENTS))]
    if not first or (days := min(first)) >= WARNING_DAYS:
        return
    problem = f"a client's certificate {_expires(days)}"
    advice = "Run DOCTOR as an administrator to see which client uses it."
    if any(member.reply.certificates.clients for member in view.responding):
        if not (near := _expiring_clients(view)):
            return  # the client has since shown its renewed certificate to another member
        days = near[0][0]
        problem = f"clients' certificates: {some([f'{client} {_expires(left)}' for left, client in near])}"
        advice = (
            f"{_RENEW} A client that is idle or uses another library presents its new certificate only when it "
            "reconnects."
        )
    level = CRITICAL if days < 1 else WARNING
    yield Finding.of("client_certificate", problem, advice, level=level)


def _expiring_clients(view: ExaminedCluster) -> list[tuple[float, str]]:
    from raftkv.doctor.certificates import recent_clients, reported_by  # here, because the import takes 30 ms

    hosts: defaultdict[tuple[float, str], list[str]] = defaultdict(list)
    for seen in recent_clients(map(reported_by, view.responding)):
        if (days := _days_left(view.newest, seen.certificate.not_valid_after_utc.timestamp())) < WARNING_DAYS:
            hosts[days, seen.name].append(seen.host or "a Unix socket")
    return [(days, f"{name!r} (at {some(hosts[days, name])})") for days, name in sorted(hosts)]


def _check_files(view: ExaminedCluster) -> Iterator[Finding]:
    """Check the expiry of the client certificates in local files.

    The members do not know a client that runs rarely, or whose certificate expired before they started.
    """
    files = [profile / PROFILE_CERT for profile in other_profiles(view)]
    if view.client is not None and not any(member.reply.certificates.clients for member in view.responding):
        files += filter(None, [cluster_of(view.client).access.arguments.get("cert")])
    soon = time.time() + WARNING_DAYS * _DAY_S
    ending = []
    for file in files:
        try:
            if min((each.not_after for each in parse_pem(file.read_bytes())), default=0) < soon:
                ending.append(str(file))
        except OSError as error:
            yield Finding.of("not_checked", f"{file}: {error.strerror}", "Give this program permission to read it.")
    if ending:
        problem = f"clients' certificates will not be valid in {WARNING_DAYS} days: {some(ending)}"
        yield Finding.of("client_certificate", problem, _RENEW)


def _check_list(view: ExaminedCluster, file: Path, setting: str) -> Iterator[Finding]:
    if not os.path.lexists(file):
        return
    try:
        revoked = {f"{serial:x}" for serial in read_revoked(PemFile("the revocation list", file))}
    except TlsError:
        yield Finding.of("not_checked", f"{file} can't be read", "Restore it from your copy of the folder.")
        return
    level = WARNING if revoked else NOTICE
    for member in view.responding:
        report = member.reply.certificates
        side = report.for_clients if setting == "TLS_CRL" else report.for_members
        if revoked and not member.reply.HasField("certificates"):
            problem = f"is too old to tell whether it uses {file.name}"
            advice = "Upgrade it."
        elif side.chain and not side.crl_file:
            problem = f"was started without {setting}, so it ignores the revocations in {file.name}"
            advice = "Install its folder (raftkv apply DIR), and restart it once."
        elif side.chain and (missing := revoked.difference(side.revoked)):
            problem = f"accepts {len(missing)} of the certificates that {file} revokes"
            advice = (
                f"Install its folder (raftkv apply DIR). If you maintain {setting} = {side.crl_file} yourself, append "
                "the revocation list to that file."
            )
        else:
            continue
        yield Finding.of("revocation_list", f"{member.name} {problem}", advice, [member.id], level=level)


def check_lockouts(view: ExaminedCluster) -> Iterator[Finding]:
    """Report profiles that a member would refuse, and recent failed handshakes. Only `--production` runs this check.

    A failed handshake is only a notice, since anyone can cause one.
    """
    profiles = other_profiles(view)
    found: defaultdict[tuple[str, str], list[int]] = defaultdict(list)
    for member in view.responding:
        by_reason: defaultdict[str, list[str]] = defaultdict(list)
        side = member.reply.certificates.for_clients
        for profile in profiles if side.chain else ():
            if reason := why_locked_out(profile, side):
                by_reason[reason].append(str(profile))
        for reason, names in by_reason.items():
            found[reason, some(names)].append(member.id)
    for (reason, listed), ids in found.items():
        problem = f"{listed} can't connect to member{'s' * (len(ids) > 1)} {', '.join(map(str, ids))}: {reason}"
        advice = "Run `raftkv setup DIR --renew`, install the machines' folders, and copy the profiles."
        yield Finding.of("locked_out", problem, advice, ids)
    refusals = [each for member in view.responding for each in member.reply.certificates.refusals]
    latest = {(each.host, each.reason): each.age_s for each in sorted(refusals, key=lambda each: -each.age_s)}
    if named := [f"{host} ({reason}, {age / 60:.0f} min ago)" for (host, reason), age in latest.items()]:
        advice = "If these are your programs, and still fail, copy their current profiles to them."
        yield Finding.of("refused_clients", f"clients could not connect from {some(named)}", advice)
