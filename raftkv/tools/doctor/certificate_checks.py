"""Checks that no certificate is about to expire, and that the members use their current TLS files."""

__lazy_modules__ = ["raftkv.tools.doctor.certificates"]

import math
import os
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftkv.client.access.layout import CLIENT_CRL, PEER_CRL, PROFILE_CERT, is_from_setup
from raftkv.client.internal import cluster_of
from raftkv.common.rpc.tls.der import Fields, issuer_of, parse_der, parse_pem
from raftkv.common.rpc.tls.expiry import CRITICAL_S, WARNING_S, Expiry, expiry_of, first_expiry, may_be_in_use
from raftkv.common.rpc.tls.files import PemFile, TlsError
from raftkv.common.rpc.tls.revocation import read_revoked
from raftkv.common.system.text_file import read_limited
from raftkv.tools.doctor.certificates import der_of, recent_clients, reported_by
from raftkv.tools.doctor.finding_table import CRITICAL, NOTICE, WARNING
from raftkv.tools.doctor.profiles import admin_folder, other_profiles, why_locked_out
from raftkv.tools.doctor.report import Finding, some
from raftkv.tools.doctor.view import ExaminedCluster, ExaminedMember

_UNITS: Final = ("day", 86400), ("hour", 3600), ("minute", 60)
_RECENT_S: Final = 600.0
"""How long a refused client is reported without `--production`."""


def check_certificates(view: ExaminedCluster) -> Iterator[Finding]:
    for member in view.responding:
        yield from _check_member(member)
    yield from _check_recent_clients(view)
    yield from _check_refusals(view, _RECENT_S)
    yield from _check_files(view)
    if (admin := admin_folder(view)) is not None:
        yield from _check_list(view, admin / CLIENT_CRL, "TLS_CRL")
        yield from _check_list(view, admin / PEER_CRL, "PEER_TLS_CRL")


def _now(member: ExaminedMember) -> float:
    return member.clocks[-1].time


def _expires(left_s: float) -> str:
    unit, size = next((each for each in _UNITS if abs(left_s) >= each[1]), _UNITS[-1])
    count = max(1, round(abs(left_s) / size))
    span = f"{count} {unit}{'s' * (count > 1)}"
    return f"expired {span} ago" if left_s < 0 else f"expires in {span}"


def _reported_expiry(member: ExaminedMember, name: str, end: float, **labels: str) -> Expiry:
    """Return the expiry by the metric `name`. Without it, the longest periods apply."""
    warning = member.metric(name, end - WARNING_S, level="warning", **labels)
    return Expiry(warning, member.metric(name, end - CRITICAL_S, level="critical", **labels), end)


def _how_to_renew(certificates: Iterable[Fields], option: str = "--renew") -> str:
    """Return the command of `raftkv setup` in parentheses, if it has issued all these certificates."""
    if {is_from_setup(issuer_of(each)) for each in certificates} == {True}:
        return f"(raftkv setup DIR {option})"
    return '(see "Certificates" in the manual)'


def _parsed(encoded: Iterable[bytes]) -> Iterator[Fields]:
    for der in encoded:
        with suppress(ValueError, IndexError):
            yield parse_der(der)


def _ends_with_a_ca(chain: Sequence[bytes], expiry: Expiry) -> bool:
    return any(ca.not_after == expiry.end for ca in _parsed(chain[1:]))


def _check_member(member: ExaminedMember) -> Iterator[Finding]:
    now = _now(member)
    report = member.reply.certificates
    ends = member.labelled("raftkv_certificate_expiry_timestamp_seconds", "certificate")
    expiries = {
        setting: _reported_expiry(member, "raftkv_certificate_threshold_timestamp_seconds", end, certificate=setting)
        for setting, end in sorted(ends.items(), key=lambda each: each[::-1])
    }
    if near := {setting: expiry for setting, expiry in expiries.items() if now > expiry.warning}:
        listed = ", ".join(f"{setting} {_expires(expiry.end - now)}" for setting, expiry in near.items())
        level = CRITICAL if any(now > expiry.critical for expiry in near.values()) else WARNING
        option = "--replace-cas trust" if any(setting.endswith("_CA") for setting in near) else "--renew"
        sides = [report.for_members if setting.startswith("PEER_") else report.for_clients for setting in near]
        how = _how_to_renew(_parsed(der for side in sides for der in side.chain[:1]), option)
        advice = f"Replace the files {how}; the node reloads them automatically."
        if any(_ends_with_a_ca(side.chain, expiry) for side, expiry in zip(sides, near.values(), strict=True)):
            advice += " What expires is a CA in the certificate's chain, so renew that CA first."
        yield Finding.of("certificate", f"{member.name}: {listed}", advice, [member.id], level=level)
    for reason in dict.fromkeys([*report.for_clients.refused, *report.for_members.refused]):
        advice = "Correct the files before the node restarts, since it may not start with them."
        yield Finding.of("refused_files", f"{member.name} keeps its old TLS files: {reason}", advice, [member.id])


def _check_recent_clients(view: ExaminedCluster) -> Iterator[Finding]:
    reported = [
        (_now(member), _reported_expiry(member, "raftkv_client_certificate_threshold_timestamp_seconds", end))
        for member in view.responding
        if (end := member.metric("raftkv_client_certificate_expiry_timestamp_seconds"))
    ]
    if not (near := [(now, expiry) for now, expiry in reported if now > expiry.warning]):
        return
    problem = f"a client's certificate {_expires(min(expiry.end - now for now, expiry in near))}"
    advice = "Run DOCTOR as an administrator to see which client uses it."
    if any(member.reply.certificates.clients for member in view.responding):
        now = _now(view.newest)
        if not (clients := _expiring_clients(view, now)):
            return  # the client has since shown its renewed certificate to another member
        near = [(now, expiry_of(certificate)) for certificate, _ in clients]
        problem = f"clients' certificates: {some([f'{who} {_expires(own.not_after - now)}' for own, who in clients])}"
        advice = (
            f"{_advice_for_clients(certificate for certificate, _ in clients)} A client that is idle or uses another "
            "library presents its new certificate only when it reconnects."
        )
    level = CRITICAL if any(now > expiry.critical for now, expiry in near) else WARNING
    yield Finding.of("client_certificate", problem, advice, level=level)


def _advice_for_clients(certificates: Iterable[Fields]) -> str:
    return f"Renew them {_how_to_renew(certificates)}, and copy them to the clients, which need no restart."


def _expiring_clients(view: ExaminedCluster, now: float) -> list[tuple[Fields, str]]:
    """Return the certificates that are about to expire, the earliest first, each with its name and its hosts."""
    hosts: defaultdict[tuple[int, str, Fields], list[str]] = defaultdict(list)
    for seen in recent_clients(map(reported_by, view.responding)):
        own = parse_der(der_of(seen.certificate))
        if now > expiry_of(own).warning and may_be_in_use(own, seen.idle_s, now):
            hosts[own.not_after, seen.name, own].append(seen.host or "a Unix socket")
    return [(own, f"{name!r} (at {some(at)})") for (_, name, own), at in sorted(hosts.items())]


def _check_files(view: ExaminedCluster) -> Iterator[Finding]:
    """Check the expiry of the client certificates in local files.

    The members do not know a client that runs rarely, or whose certificate expired before they started.
    """
    files = [profile / PROFILE_CERT for profile in other_profiles(view)]
    if view.client is not None and not any(member.reply.certificates.clients for member in view.responding):
        files += filter(None, [cluster_of(view.client).access.arguments.get("cert")])
    ending = {}
    for file in files:
        try:
            chain = parse_pem(read_limited(file))
        except OSError as error:
            fix = "Give this program permission to read it." if isinstance(error, PermissionError) else "Replace it."
            yield Finding.of("not_checked", f"{file}: {error.strerror}", fix)
            continue
        if (expiry := first_expiry(chain)) is None or time.time() > expiry.warning:
            ending[str(file)] = chain[:1]
    if ending:
        problem = f"clients' certificates are not valid, or are about to expire: {some([*ending])}"
        advice = _advice_for_clients(own for chain in ending.values() for own in chain)
        yield Finding.of("client_certificate", problem, advice)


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
        if side.chain and not side.crl_file:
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
    """Report profiles that a member would refuse, and all failed handshakes that the members remember.

    Only `--production` runs this check. The members remember a failure for long enough to include hourly backups.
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
    yield from _check_refusals(view, math.inf)


def _check_refusals(view: ExaminedCluster, within_s: float) -> Iterator[Finding]:
    """Report handshakes that have failed because of a certificate. That is only a notice, since anyone can cause it."""
    reports = (member.reply.certificates for member in view.responding)
    refusals = [each for report in reports for each in report.refusals if each.age_s < within_s]
    latest = {(each.host, each.reason): each.age_s for each in sorted(refusals, key=lambda each: -each.age_s)}
    if named := [f"{host} ({reason}, {age / 60:.0f} min ago)" for (host, reason), age in latest.items()]:
        advice = "If these are your programs, and still fail, give them their current certificates and CAs."
        problem = f"because of a certificate, clients could not connect from {some(named)}"
        yield Finding.of("refused_clients", problem, advice)
