"""The folder of `raftkv setup` remembers its operator's choices, revokes certificates, and replaces its CAs."""

import errno
import json
import os
import shutil
import subprocess
import sys
from base64 import b64decode
from dataclasses import replace
from itertools import count
from pathlib import Path
from unittest.mock import MagicMock, Mock

import pytest
import yaml

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.tools.certificates import as_pem, hosts_of, new_ca, new_certificate, new_revocation_list
from raftkv.tools.deploy.folder import (
    CA_STEPS,
    FORMS,
    read_ca,
    read_certificates,
    read_description,
    read_revocation_lists,
    write_certificate,
    write_description,
)
from raftkv.tools.deploy.members import safety
from raftkv.tools.deploy.members.survey import NoResponse, Survey
from raftkv.tools.deploy.setup import main
from raftkv.wire.raft_pb2 import FoundReply
from tests.modules.tools.deploy.test_setup import (
    ADMIN,
    DIR,
    certificates,
    config_of,
    refusal,
    set_up_with_app,
)
from tests.support.long_tests import long_test, slow_test, slow_variants
from tests.support.processes import ROOT
from tests.support.programs import run_main
from tests.support.releases import program_of
from tests.support.secured_cluster import variables_in
from tests.support.setup_folders import HOSTS, contents, set_up, write_profile

pytestmark = pytest.mark.usefixtures("without_machines")

WITH_FORMAT_1 = "e4a27862ec15"
SHOP = DIR / "apps/shop"


def certificate(path):
    return read_certificates(path)[0]


def serials(*paths):
    return {certificate(path).serial_number for path in paths}


def listed(path):
    lists = read_revocation_lists(path)
    assert lists
    return {entry.serial_number for each in lists for entry in each}


def validities():
    return {(each.not_valid_after_utc - each.not_valid_before_utc).days - 1 for each in certificates(DIR).values()}


def node_folder(form):
    return DIR / ("kubernetes" if form == "kubernetes" else "kv-0")


def let_cas_end_in(days):
    for kind in "ca", "peer-ca":
        ca = read_ca(ADMIN, kind)
        name = ca.certificate.subject.rfc4514_string().removeprefix("CN=")
        others = read_certificates(path := ADMIN / f"{kind}.pem")[1:]
        path.write_bytes(as_pem(new_ca(name, days, key=ca.key).certificate, *others))


@slow_variants
@pytest.mark.parametrize("form", FORMS)
def test_no_later_command_undoes_the_validity_or_a_name(form):
    set_up_with_app("--for", form, "--days", 3000, "--name", "LB.example.", "--name", "*.kv.example", "--name", "[::2]")
    server = node_folder(form) / "server.pem"
    for change in "--renew", "--add kv-3", "--revoke shop", "--replace-cas now":
        set_up(DIR, *change.split())
        assert validities() == {3000}
        assert hosts_of(certificate(server))[-3:] == ["lb.example", "*.kv.example", "::2"]
    for change in "--drop-name LB.example", "--renew":
        set_up(DIR, *change.split())
        assert "lb.example" not in hosts_of(certificate(server))


def test_certificates_last_five_years_but_no_longer_than_their_ca():
    set_up_with_app()
    assert validities() == {5 * 365}
    assert "--replace-cas" not in set_up(DIR, "--renew")
    let_cas_end_in(100.5)
    assert "--replace-cas trust" in set_up(DIR, "--renew")
    assert validities() == {100}
    let_cas_end_in(-1)
    for change in "--renew", "--replace-cas trust":
        assert "--replace-cas now" in refusal(DIR, *change.split(), status=1)
    set_up(DIR, "--replace-cas", "now")
    assert validities() == {5 * 365}


def test_old_cas_that_expire_before_the_last_step_need_no_outage(monkeypatch):
    set_up_with_app()
    for step in CA_STEPS[:-1]:
        set_up(DIR, "--replace-cas", step, "--force")
    keys = contents(SHOP, "*.key")
    let_cas_end_in(-1)
    assert "--replace-cas drop" in refusal(DIR, "--renew", status=1)
    monkeypatch.setattr(safety, "Client", MagicMock())
    monkeypatch.setattr(safety, "ask_members", lambda _: [])
    set_up(DIR, "--replace-cas", "drop")
    assert (len(certificates(DIR)), contents(SHOP, "*.key")) == (11, keys)


def test_name_that_was_added_by_hand_to_a_members_certificate_can_be_dropped():
    set_up_with_app()
    write_certificate(peer := DIR / "kv-0/peer.pem", "by.hand", ["kv-0", "nat"], read_ca(ADMIN, "peer-ca"), 10)
    set_up(DIR, "--renew")
    assert hosts_of(certificate(peer)) == ["kv-0", "nat"]
    set_up(DIR, "--drop-name", "nat")
    assert hosts_of(certificate(peer)) == ["kv-0"]


def test_domain_is_in_all_files_and_is_fixed_once_the_cluster_is_founded():
    set_up(DIR, *HOSTS, "--for", "kubernetes")
    set_up_with_app("--domain", "K8s.Example.")
    set_up(DIR, "--add", "kv-3")
    assert [name for name, text in contents(DIR).items() if b"cluster.local" in text] == []
    names = {"*.kv.default.svc.k8s.example", "kv-client.default.svc.k8s.example"}
    assert {name for name in hosts_of(certificate(DIR / "kubernetes/server.pem")) if ".svc." in name} == names
    assert "founded with --domain k8s.example" in refusal(DIR, "--domain", "other")
    assert "need no --move" in refusal(DIR, "--move", "kv-0", "a")
    assert "Nothing is revoked" in set_up(DIR, "--remove", "kv-3")
    assert listed(ADMIN / "crl.pem") == listed(ADMIN / "peer-crl.pem") == set()


@slow_variants
@pytest.mark.parametrize("form", FORMS)
def test_revocation_lists_all_earlier_certificates_for_good(form):
    set_up_with_app("--for", form)
    earlier, key, folder = serials(SHOP / "client.pem"), (SHOP / "client.key").read_bytes(), node_folder(form)
    set_up(DIR, "--renew")
    earlier |= serials(SHOP / "client.pem")
    leaked = shutil.copytree(SHOP, "leaked")
    assert "serial numbers" not in set_up(DIR, "--revoke", "shop")
    assert [*contents(ADMIN / "replaced").values()] == [key]
    shutil.copytree(leaked, SHOP, dirs_exist_ok=True)
    for change in "--renew", "--replace-cas now":
        set_up(DIR, *change.split())
        assert key not in contents(SHOP).values()
        assert (listed(folder / "crl.pem"), listed(folder / "peer-crl.pem")) == (earlier, set())
        [crl], ca = read_revocation_lists(folder / "crl.pem"), certificate(folder / "ca.pem")
        assert (crl.is_signature_valid(ca.public_key()), crl.next_update_utc) == (True, ca.not_valid_after_utc)
    if form == "kubernetes":
        for secret in yaml.safe_load_all((folder / "secrets.yaml").read_text()):
            assert b64decode(secret["data"]["crl.pem"]) == (folder / "crl.pem").read_bytes()


def test_administrator_and_a_deleted_application_can_be_revoked():
    set_up_with_app()
    earlier = serials(ADMIN / "client.pem", SHOP / "client.pem")
    assert "only new CAs help" in set_up(DIR, "--revoke", "root")
    shutil.rmtree(SHOP)
    set_up(DIR, "--revoke", "shop")
    assert (listed(ADMIN / "crl.pem"), SHOP.exists()) == (earlier, False)
    for name in "shoop", "kv-0", "raftkv.backup", "raftkv.member-1", "../admin":
        assert "not one of the users: root, shop" in refusal(DIR, "--revoke", name)


def test_machine_is_not_revoked_while_no_member_responds():
    set_up_with_app()
    assert "stay valid" in set_up(DIR, "--remove", "kv-1")
    assert listed(DIR / "kv-0/crl.pem") == listed(DIR / "kv-0/peer-crl.pem") == set()
    set_up(DIR, "--remove", "kv-1", "--force")
    assert listed(DIR / "kv-0/crl.pem") == serials(DIR / "kv-1/server.pem", DIR / "kv-1/backup/client.pem")
    assert listed(DIR / "kv-0/peer-crl.pem") == serials(DIR / "kv-1/peer.pem")


def test_profiles_get_the_revocations_of_a_removed_machine():
    set_up_with_app()
    assert f"copy them to their applications: {SHOP}" in set_up(DIR, "--remove", "kv-1", "--force")
    for profile in ADMIN, SHOP, DIR / "kv-0/backup":
        assert serials(DIR / "kv-1/server.pem") < listed(profile / "crl.pem")


def test_setup_rewrites_damaged_lists_of_profiles():
    set_up_with_app()
    set_up(DIR, "--remove", "kv-1", "--force")
    profiles = ADMIN, SHOP, DIR / "kv-0/backup"
    for profile in profiles:
        (profile / "crl.pem").write_text("damaged")
    set_up(DIR)
    for profile in profiles:
        assert serials(DIR / "kv-1/server.pem") < listed(profile / "crl.pem")


@pytest.mark.parametrize("change", ["--add kv-1", "--move kv-2 kv-1"])
def test_removed_machine_can_be_revoked_after_another_has_got_its_host(change):
    set_up_with_app()
    earlier = serials(DIR / "kv-1/peer.pem")
    set_up(DIR, "--remove", "kv-1")
    assert f"{DIR} --remove kv-1\n" in set_up(DIR, "--renew")
    assert f"{DIR} --remove 2\n" in set_up(DIR, *change.split())
    members = read_description(ADMIN).members
    assert f"{DIR} --remove 2\n" in set_up(DIR, "--remove", "2")
    assert "uninstall" not in set_up(DIR, "--remove", "2", "--force")
    assert (listed(ADMIN / "peer-crl.pem"), read_description(ADMIN).members) == (earlier, members)
    assert "--remove" not in set_up(DIR)


@slow_variants
@pytest.mark.parametrize("form", FORMS)
def test_files_of_each_step_accept_those_of_the_step_before(form):
    def accepts(one, other):
        node, profiles = node_folder(form).name, ("admin", "apps/shop", f"{node_folder(form).name}/backup")
        pairs = [(f"{node}/peer-ca.pem", f"{node}/peer.pem")]
        pairs += [(f"{node}/ca.pem", f"{each}/client.pem") for each in profiles]
        pairs += [(f"{each}/ca.pem", f"{node}/server.pem") for each in profiles]
        return {certificate(other / b).issuer in {ca.subject for ca in read_certificates(one / a)} for a, b in pairs}

    set_up_with_app("--for", form)
    keys = {*contents(DIR, "*.key").values()}
    assert "the next step is --replace-cas trust" in refusal(DIR, "--replace-cas", "drop", "--force")
    for step in CA_STEPS:
        before = shutil.copytree(DIR, Path(f"before-{step}"))
        set_up(DIR, "--replace-cas", step, "--force")
        files = contents(DIR)
        set_up(DIR, "--replace-cas", step)
        assert contents(DIR) == files
        set_up(DIR, "--renew")
        assert accepts(DIR, before) == accepts(before, DIR) == accepts(DIR, DIR) == {True}
    assert accepts(DIR, Path("before-trust")) == {False}
    assert keys.isdisjoint(contents(DIR, "*.key").values())
    assert {*contents(ADMIN / "replaced").values()} == keys


def test_replacement_at_once_also_drops_the_cas_of_an_unfinished_one():
    set_up_with_app()
    for step in "trust", "clients":
        set_up(DIR, "--replace-cas", step, "--force")
    keys = {*contents(DIR, "*.key").values()}
    cas = read_certificates(ADMIN / "ca.pem") + read_certificates(ADMIN / "peer-ca.pem")
    set_up(DIR, "--replace-cas", "now")
    assert keys.isdisjoint(contents(DIR, "*.key").values())
    assert keys <= {*contents(ADMIN / "replaced").values()}
    assert (read_certificates(DIR / "kv-0/dropped-cas.pem"), len(certificates(DIR))) == (cas, 11)


def test_ca_that_is_replaced_by_hand_reaches_all_profiles():
    set_up_with_app()
    old, new = read_ca(ADMIN), new_ca("new", 100)
    (ADMIN / "ca.pem").write_bytes(new.certificate_pem() + old.certificate_pem())
    (ADMIN / "ca.key").write_bytes(new.key_pem())
    set_up(DIR, "--renew")
    assert {*contents(DIR, "ca.pem").values()} == {new.certificate_pem() + old.certificate_pem()}
    assert "the next step is --replace-cas trust" in refusal(DIR, "--replace-cas", "drop")
    assert len(certificates(DIR)) == 11


def test_certificate_of_the_operators_own_ca_stays():
    set_up_with_app()
    own = new_ca("company", 100)
    new_certificate("a", ["public"], 50, own).save(DIR / "kv-0/server.pem", DIR / "kv-0/server.key")
    (SHOP / "ca.pem").write_bytes((SHOP / "ca.pem").read_bytes() + own.certificate_pem())
    before = contents(SHOP), contents(DIR / "kv-0")
    assert "server.pem is of another CA, and lacks kv-0;" in set_up(DIR)
    assert (contents(SHOP), contents(DIR / "kv-0")) == before


@pytest.mark.parametrize("form", ["systemd", "compose"])
def test_moved_machine_keeps_its_id_and_edits_and_has_both_hosts_until_the_end(form):
    set_up_with_app("--for", form)
    with open(DIR / "kv-1/node.env", "a") as file:
        file.write("RAFTKV_LEASES=off\n")
    for _ in range(2):
        assert " MOVE '2=[fd00::2]:7001'\n" in set_up(DIR, "--move", "kv-1", "[fd00::2]:7000")
    assert "complete its --move" in refusal(DIR, "--add", "kv-1")
    assert "is member 3" in refusal(DIR, "--move", "kv-0", "kv-2")
    assert "not one of the machines" in refusal(DIR, "--move", "typo", "kv-2")
    assert "twice" in refusal(DIR, "--move", "kv-0", "a", "--move", "kv-2", "a")
    set_up(DIR, "--move", "[fd00::2]:7000", "new")
    assert hosts_of(certificate(DIR / "new/peer.pem")) == ["new", "kv-1", "fd00::2"]
    assert {"kv-1:2379", "new:2379"} < {*(SHOP / "addresses").read_text().split()}
    set_up(DIR, "--move", "kv-1", "new", "--force")
    assert hosts_of(certificate(DIR / "new/server.pem")) == ["new"]
    assert (SHOP / "addresses").read_text().split() == ["kv-0:2379", "new:2379", "kv-2:2379"]
    assert (variables_in(DIR / "new/node.env")["RAFTKV_ID"], config_of("new").leases) == ("2", "off")
    assert variables_in(DIR / "kv-0/node.env")["RAFTKV_JOIN"] == "new:2380 kv-2:2380"
    assert [b"RAFTKV_MEMBERS" in text for text in contents(DIR, "node.env*").values()] == [False] * 3
    if form == "compose":
        assert yaml.safe_load((DIR / "new/compose.yaml").read_text())["name"] == "raftkv-kv-1", "it names the volumes"


def test_move_waits_for_a_member_that_does_not_respond_at_first(monkeypatch):
    set_up_with_app()
    set_up(DIR, "--move", "kv-1", "new")
    status = {"serving": True, "cluster_id": b"\xab" * 16, "members": [{"id": 2, "address": "new:2380"}]}
    surveys = [Survey({1: FoundReply(status=status)}, direct) for direct in ({}, {2: "new:2379"})]
    silence = NoResponse({"new:2379": RpcError(StatusCode.UNAVAILABLE, "connection refused")})
    surveyors = [Mock(survey=Mock(side_effect=[each])) for each in (silence, *surveys)]
    monkeypatch.setattr(safety, "Surveyor", Mock(side_effect=surveyors))
    assert "The move is complete" in set_up(DIR, "--move", "kv-1", "new", "--timeout", 60)


def test_move_that_cannot_be_recorded_does_not_rename_the_folder():
    set_up_with_app()
    files = contents(DIR / "kv-1")
    (obstacle := ADMIN / ".cluster.json.new").mkdir()
    assert run_main(main, DIR, "--move", "kv-1", "new").status == 1
    obstacle.rmdir()
    set_up(DIR)
    assert contents(DIR / "kv-1") == files


def test_move_before_init_only_corrects_the_host():
    set_up(DIR, "a", "typo", "c")
    assert "raftkv init" in set_up(DIR, "--move", "typo", "b")
    assert variables_in(DIR / "b/node.env")["RAFTKV_MEMBERS"] == "a:2380 b:2380 c:2380"
    assert hosts_of(certificate(DIR / "b/server.pem")) == ["b"]
    assert [name for name, text in contents(DIR).items() if "typo" in name or b"typo:" in text] == []


@long_test
def test_each_change_can_be_repeated_after_the_disk_was_full_at_any_file(monkeypatch):
    def replace_or_fail(source, target, original=os.replace):
        if next(written) == failing:
            raise OSError(errno.ENOSPC, "No space left on device")
        original(source, target)

    def outcome(folder):
        """Which files have changed, and how many certificates and lists each has."""
        files = contents(folder)
        assert {*contents(DIR, "*.key").values()} <= {*files.values()}
        set_up(folder)
        assert contents(folder) == files
        names = [name for name in files if not any(word in name for word in ("replaced", "dropped", "cluster.json"))]
        return {name: (files[name] == before.get(name), files[name].count(b"-----BEGIN")) for name in names}

    set_up(DIR, "a")
    write_description(ADMIN, replace(read_description(ADMIN), cluster_id="ab" * 16))
    for change in "--revoke root", "--move a b", *(f"--replace-cas {step} --force" for step in (*CA_STEPS, "now")):
        before, outcomes = contents(DIR), []
        for failing in count():  # noqa: B007
            copy, written = shutil.copytree(DIR, Path("copy")), count()
            with monkeypatch.context() as patch:
                patch.setattr(os, "replace", replace_or_fail)
                if run_main(main, copy, *change.split()).status == 0:
                    break
            set_up(copy, *change.split())
            outcomes.append(outcome(copy))
            shutil.rmtree(copy)
        assert outcomes == [outcome(copy)] * max(failing, 4), change
        shutil.rmtree(DIR)
        copy.rename(DIR)


@pytest.fixture(scope="module")
def released(tmp_path_factory):
    """Runs the `raftkv setup` of 1.3.0."""
    environment = os.environ | {"PYTHONPATH": str(program_of(WITH_FORMAT_1, tmp_path_factory.mktemp("old")).parent)}
    command = [sys.executable, "-m", "raftkv", "setup", DIR]
    return lambda *words: subprocess.run([*command, *words], env=environment, check=True, capture_output=True)


@slow_test
@pytest.mark.parametrize(("form", "days"), [("systemd", 3000), ("compose", 90), ("kubernetes", 365)])
def test_folder_of_format_1_keeps_what_its_certificates_say(released, form, days):
    released(*HOSTS, "--for", form, "--days", str(days))
    assert json.loads((ADMIN / "cluster.json").read_text())["format"] == 1
    ca, folder = read_ca(ADMIN), node_folder(form)
    write_profile(SHOP, "shop", ["kv-0:2379"], ca, 365)
    names = [name.replace("cluster.local", "k8s.example") for name in hosts_of(certificate(folder / "server.pem"))]
    write_certificate(folder / "server.pem", "by.hand", [*names, "lb.example"], ca, 10)
    (folder / "crl.pem").write_bytes(as_pem(new_revocation_list(ca, {7: ca.certificate.not_valid_before_utc})))
    keys, earlier = contents(DIR, "*.key"), serials(SHOP / "client.pem")

    set_up(DIR, "--renew")
    assert (validities(), contents(DIR, "*.key"), contents(DIR, "*.old")) == ({days}, keys, {})
    assert hosts_of(certificate(folder / "server.pem")) == [*names, "lb.example"]
    settings = (folder / ("nodes.yaml" if form == "kubernetes" else "node.env")).read_text()
    assert ("RAFTKV_PEER_TLS_CRL" in settings, "k8s.example" in settings) == (True, form == "kubernetes")
    earlier |= serials(SHOP / "client.pem")
    assert "Only new CAs cover those" in set_up(DIR, "--revoke", "shop")
    assert listed(folder / "crl.pem") == {7, *earlier}
    set_up(DIR, "--replace-cas", "now")
    assert "Only new CAs cover those" not in set_up(DIR, "--revoke", "shop")


def test_description_of_format_2_still_opens():
    """In the sample, root has been revoked, the CAs have been replaced, and kv-0 is moving to kv-9."""
    set_up(DIR, "kv-9")
    sample = json.loads((ROOT / "tests/modules/tools/deploy/samples/description-2.json").read_text())
    for damage in {"names": "a"}, {"days": -1}, {"ca_step": "x"}, {"cas": ["x"]}, {"issued": [{"serial": "x"}]}:
        (ADMIN / "cluster.json").write_text(json.dumps(sample | damage))
        assert "restore it" in refusal(DIR, status=1)
    (ADMIN / "cluster.json").write_text(json.dumps(sample))
    assert "--move kv-0 kv-9" in set_up(DIR, "--renew")
    assert (validities(), hosts_of(certificate(DIR / "kv-9/server.pem"))) == ({730}, ["kv-9", "kv-0", "lb.example"])
    assert listed(DIR / "kv-9/crl.pem") == {int(sample["issued"][0]["serial"], 16)}
    assert len(read_certificates(DIR / "kv-9/dropped-cas.pem")) == 4
