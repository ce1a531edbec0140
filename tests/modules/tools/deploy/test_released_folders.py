"""The folders that `raftkv setup` of each release has written open whole. make_sample.py makes the samples."""

import json
import tarfile
from datetime import UTC, datetime
from pathlib import Path

import pytest

from raftkv.client.access.access import make_access
from raftkv.client.access.profile import choose_target
from raftkv.tools.certificates import common_name, hosts_of
from raftkv.tools.deploy.folder import FORMS, read_ca, read_certificates, read_description, read_revocation_lists
from tests.modules.tools.deploy.make_sample import CLUSTER_ID, SAMPLES, host, write_folder
from tests.support.aging import age_certificates
from tests.support.long_tests import merge_test, slow_test
from tests.support.setup_folders import contents, set_up

pytestmark = [pytest.mark.usefixtures("without_machines"), slow_test]

ARCHIVES = sorted(SAMPLES.glob("folders-*.tar.xz"))


def unpack(archive, form):
    with tarfile.open(archive) as files:
        files.extraction_filter = lambda file, _: file  # keeps the modes
        files.extractall(members=[file for file in files if Path(file.name).parts[0] == form])
    return Path(form)


def days_until(moment):
    return round((moment - datetime.now(UTC)).total_seconds() / 86400)


@pytest.fixture(params=[(each, form) for each in ARCHIVES for form in FORMS], ids=lambda p: f"{p[0].name}-{p[1]}")
def folder(request, without_machines):
    """A copy whose certificates are a month old, in whatever year the test runs."""
    folder = unpack(*request.param)
    age_certificates([folder], 30 + days_until(read_certificates(folder / "admin/ca.pem")[0].not_valid_before_utc))
    return folder


def leaves(folder):
    paths = [path for name in ("client", "server", "peer") for path in folder.rglob(f"{name}.pem")]
    return {path: read_certificates(path)[0] for path in paths}


def revoked(folder):
    return {entry.serial_number for each in read_revocation_lists(folder / "admin/crl.pem") for entry in each}


def load_profile(profile):
    """Returns its addresses."""
    target = choose_target(None, {"profile": profile, "ca": None, "cert": None, "key": None})
    assert make_access(**target.options).has_tls
    return [*target.addresses]


@merge_test
def test_profiles_load_as_they_are(folder):
    profiles = {path.parent: common_name(path.read_bytes()) for path in folder.rglob("client.pem")}
    assert {*profiles.values()} == {"root", "shop", "raftkv.backup"}
    for profile in profiles:
        assert load_profile(profile) == (profile / "addresses").read_text().split()


@merge_test
def test_repeated_setup_keeps_the_cluster_and_finds_no_edits(folder):
    def kept():
        cluster = read_description(folder / "admin")
        return cluster.members, cluster.form, leaves(folder), revoked(folder), contents(folder, "*.key*")

    before = kept()
    set_up(folder)
    assert kept() == before
    assert read_description(folder / "admin").cluster_id == CLUSTER_ID
    assert {*folder.rglob("*.old"), *folder.rglob("*.new")} == {*folder.glob("admin/replaced/*")}
    upgraded = contents(folder)
    set_up(folder)
    assert contents(folder) == upgraded


def test_expired_certificates_are_renewed_with_their_names_keys_and_validity(folder):
    age_certificates([folder], 1000)
    before, serials = leaves(folder), revoked(folder)
    cas = {kind: read_ca(folder / "admin", kind).certificate for kind in ("ca", "peer-ca")}
    set_up(folder, "--renew")
    after = leaves(folder)
    assert (after.keys(), revoked(folder)) == (before.keys(), serials)
    for path, old in before.items():
        new = after[path]
        assert (new.subject, hosts_of(new), new.public_key()) == (old.subject, hosts_of(old), old.public_key())
        assert days_until(new.not_valid_after_utc) == 730
        new.verify_directly_issued_by(cas["peer-ca" if path.stem == "peer" else "ca"])


def test_added_machine_gets_the_next_id_and_a_place_in_the_profiles(folder):
    members, ca = read_description(folder / "admin").members, read_ca(folder / "admin").certificate
    addresses = load_profile(folder / "apps/shop")
    set_up(folder, "--add", host(folder.name, 5))
    *others, added = read_description(folder / "admin").members
    assert (others, added.id, added.is_founder) == ([*members], 5, False)
    assert load_profile(folder / "apps/shop") == [*addresses, added.client_address]
    own = folder / ("kubernetes" if folder.name == "kubernetes" else added.name)
    leaves(own)[own / "server.pem"].verify_directly_issued_by(ca)


@merge_test
def test_each_format_has_a_sample():
    def formats(folder):
        return {(path.name, json.loads(path.read_text())["format"]) for path in folder.rglob("*.json")}

    write_folder("compose")
    expected = {(name, number) for name, latest in formats(Path("compose")) for number in range(1, latest + 1)}
    assert {each for archive in ARCHIVES for each in formats(unpack(archive, "systemd"))} == expected
