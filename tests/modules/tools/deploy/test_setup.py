"""`raftkv setup` writes a folder, and changes it later."""

import errno
import os
import re
from dataclasses import replace
from itertools import count
from pathlib import Path

import pytest
from cryptography import x509

from raftkv.common.system.units import parse_bytes
from raftkv.server.config import NodeConfig, load_config, unusual
from raftkv.tools.daemon.arguments import parse_arguments
from raftkv.tools.deploy.folder import FORMS, read_ca, read_description, read_key, write_description
from raftkv.tools.deploy.members.safety import STILL_A_MEMBER, Members
from raftkv.tools.deploy.setup import main
from tests.harness.hosts.manual import commands
from tests.support.long_tests import slow_test, slow_variants
from tests.support.pods import IMAGE
from tests.support.processes import ROOT
from tests.support.programs import run_main
from tests.support.secured_cluster import variables_in
from tests.support.setup_folders import HOSTS, contents, set_up, write_profile

pytestmark = pytest.mark.usefixtures("without_machines")

DIR = Path("c")
ADMIN = DIR / "admin"


def set_up_with_app(*options):
    set_up(DIR, *HOSTS, *options)
    write_description(ADMIN, cluster := replace(read_description(ADMIN), cluster_id="ab" * 16))
    write_profile(DIR / "apps/shop", "shop", cluster.client_addresses, read_ca(ADMIN))
    (DIR / "apps/shop/crl.pem").write_bytes((ADMIN / "crl.pem").read_bytes())  # as `app add` does


def config_of(machine):
    variables = variables_in(DIR / machine / "node.env")
    return load_config(
        None, {name: text.replace("/etc/raftkv", f"{DIR}/{machine}") for name, text in variables.items()}
    )


def refusal(*arguments, status=2):
    before = contents(Path()), sorted(Path().rglob("*"))
    done = run_main(main, *arguments)
    assert (done.status, done.out, done.errors.count(b"\n")) == (status, b"", 1), done
    assert (contents(Path()), sorted(Path().rglob("*"))) == before
    return done.errors.decode()


def certificates(folder):
    """Those of nodes and clients. Each must fit its key and its CA."""
    found = {}
    for key in folder.rglob("*.key"):
        certificate = x509.load_pem_x509_certificate(key.with_suffix(".pem").read_bytes())
        assert certificate.public_key() == read_key(key).public_key()
        ca = read_ca(folder / "admin", "peer-ca" if key.stem.startswith("peer") else "ca")
        certificate.verify_directly_issued_by(ca.certificate)
        if certificate != ca.certificate:
            found[key] = certificate
    return found


@pytest.mark.parametrize("form", FORMS)
def test_keys_are_private_and_only_the_administrator_has_those_of_the_cas(form):
    set_up(DIR, *HOSTS, "--for", form)
    files = contents(DIR)
    secrets = [name for name, text in files.items() if b"PRIVATE KEY" in text or b"kind: Secret" in text]
    assert {(DIR / name).stat().st_mode & 0o777 for name in secrets} == {0o600}
    assert len({files[name] for name in secrets}) == len(secrets)
    assert sorted(contents(DIR, "*ca.key")) == ["admin/ca.key", "admin/peer-ca.key"]
    assert [name for name, text in files.items() if b"raftkv init" in text] == []
    set_up(DIR, *HOSTS, "--for", form)
    assert contents(DIR) == files


@slow_variants
@pytest.mark.parametrize("memory", ["768MiB", "1500MB", "4GiB", "64 GiB", "2TiB"])
def test_full_node_fits_into_the_memory(memory):
    set_up(DIR, "kv1", "--memory", memory)
    config = config_of("kv1")
    needed = 2.2 * (config.max_state_bytes + 1.125 * config.max_history_bytes) + 400e6 + 4 * config.max_unsent_bytes
    assert 0.98 < needed / parse_bytes(memory) <= 1
    assert config.min_history_bytes <= NodeConfig().min_history_bytes
    assert [*unusual(config)] == []


def test_node_has_the_same_settings_under_compose_as_under_systemd():
    for form in "systemd", "compose":
        set_up(form, "kv1", "--for", form)
    in_container = IMAGE | variables_in(Path("compose/kv1/node.env"))
    assert in_container == variables_in(Path("systemd/kv1/node.env")) | {"RAFTKV_DATA_DIR": "/data"}


def test_command_prints_the_next_steps_of_the_manual():
    first, apply, init = commands("setup.md", "Start the cluster")
    [by_hand], printed = commands("setup.md", "Without apply"), set_up(*first.split()[2:])
    assert f"`{apply}`" in printed.replace("WHEELS", "wheels")
    assert re.findall("^  (.*)", printed, re.M) == [*(by_hand.replace(".0.1", f".0.{n}") for n in (1, 2, 3)), init]


def test_hosts_may_have_any_spelling():
    set_up(DIR, "KV1.Example.com.", "bücher.example", "fd00::1", "[fd00::1]:7000", "admin")
    hosts = "kv1.example.com:2380 xn--bcher-kva.example:2380 [fd00::1]:2380 [fd00::1]:7001 admin:2380"
    for machine in read_description(ADMIN).members:
        variables = variables_in(DIR / machine.name / "node.env")
        assert parse_arguments("", [], variables).addresses == hosts.split()
        assert config_of(machine.name).client_certs == "required"
    assert not (ADMIN / "node.env").exists()


@slow_variants
@pytest.mark.parametrize(
    "host",
    [
        *("", "a b", "a,b", "a\n", "$HOME", "a;b", "a'b", "%i", "../a", "*.a", "a..b", "a" * 64, "\udcff", "root@a"),
        *("10.0.0.256", "10.1", "0.0.0.0", "::", "fe80::1%eth0", "https://a", "a:", "a:80", "a:65534"),
    ],
    ids=ascii,
)
def test_wrong_host_is_named_and_changes_nothing(host):
    assert repr(host) in refusal(DIR, "kv1", "kv2", host)


@slow_variants
@pytest.mark.parametrize(
    ("words", "advice"),
    [
        ("c", "name a folder and the machines"),
        ("10.0.0.1 10.0.0.2 10.0.0.3", "name a folder first"),
        ("kv1 kv2 kv3", "name a folder first"),
        ("c a A.", "given twice"),
        ("c localhost:7000 127.0.0.1:7002", "three apart"),
        ("c a localhost", "can't connect to localhost"),
        *((f"c a --memory {size}", "as in 8GiB") for size in ("8", "8G", "100MiB", "1e999GiB", "much")),
        ("c a --for kubernetes", "write kv-0"),
        ("c kv-0 --for kubernetes --namespace A:b", "lower-case"),
        ("c a --for compose --image $X", "name of an image"),
        ("c a --image x", "--image needs"),
        ("c a --namespace x", "--namespace needs"),
        ("c a --domain x", "--domain needs"),
        ("c kv-0 --for kubernetes --domain a..b", "not a DNS domain"),
        ("c a --name lb:443", "without a port"),
        ("c a --drop-name a", "host of a member"),
        ("c a --force", "--force needs"),
        ("c --replace-cas now", "describes no cluster"),
        ("c --renew", "describes no cluster"),
    ],
)
def test_wrong_arguments_change_nothing(words, advice):
    assert advice in refusal(*words.split())


def test_unrelated_folder_is_left_alone():
    set_up(DIR, *HOSTS)
    assert "--add HOST" in refusal(DIR, "a", "b", "c")
    assert "--for systemd" in refusal(DIR, "--for", "compose")
    assert "one machine at a time" in refusal(DIR, "--add", "a", "--add", "b")
    assert "not one of the machines" in refusal(DIR, "--remove", "a")
    assert "still needs kv-1" in refusal(DIR, "--remove", "kv-1")
    assert "the one above" in refusal(ADMIN, "--renew")
    assert "new or empty folder" in refusal(".", *HOSTS)
    assert "Not a directory" in refusal(ADMIN / "ca.pem", *HOSTS, status=1)


@slow_variants
@pytest.mark.parametrize("pattern", ["*ca.*", "ca.key", "peer-ca.pem", "cluster.json"])
def test_lost_ca_or_description_is_never_regenerated(pattern):
    set_up(DIR, "a")
    for path in ADMIN.glob(pattern):
        path.write_text("[]")
    assert "restore" in refusal(DIR, "a", status=1)
    for path in ADMIN.glob(pattern):
        path.unlink()
    refusal(DIR, "a", status=2 if pattern == "cluster.json" else 1)


@slow_variants
@pytest.mark.parametrize("form", FORMS)
def test_renewal_replaces_each_certificate_and_nothing_else(form):
    set_up_with_app("--for", form)
    files, before = contents(DIR), certificates(DIR)
    assert "c/apps/shop" in set_up(DIR, "--renew", "--days", 800)
    for key, renewed in certificates(DIR).items():
        assert (renewed.not_valid_after_utc - before[key].not_valid_after_utc).days == 800 - 5 * 365
        assert (renewed.subject, [*renewed.extensions]) == (before[key].subject, [*before[key].extensions])
    changed = {Path(name).name for name, _ in contents(DIR).items() - files.items()}
    assert changed == {
        "cluster.json",
        "client.pem",
        "server.pem",
        "peer.pem",
        *["secrets.yaml"] * (form == "kubernetes"),
    }


def test_renewal_certifies_no_key_of_another_user_or_cluster():
    set_up_with_app()
    write_profile(copied := DIR / "apps/billing", "shop", ["a:1"], read_ca(ADMIN))
    write_profile(foreign := DIR / "apps/mail", "mail", ["a:1"], read_ca(ADMIN, "peer-ca"))
    (damaged := DIR / "apps/shop/client.pem").write_text("")
    before = contents(copied), contents(foreign)
    assert re.findall(r"Warning: (\S+)", set_up(DIR, "--renew")) == [str(copied), str(foreign)]
    assert (contents(copied), contents(foreign)) == before
    assert x509.load_pem_x509_certificate(damaged.read_bytes()).subject.rfc4514_string() == "CN=shop"


def test_replaced_machine_leaves_the_profiles_but_not_the_list_of_founders():
    set_up_with_app()
    founder, key = (DIR / "kv-0/node.env").read_text(), (DIR / "kv-1/peer.key").read_text()
    for _ in range(2):
        assert " MEMBER ADD 4=new:2380\n" in set_up(DIR, "--add", "new")
        assert " MEMBER REMOVE 2\n" in set_up(DIR, "--remove", "kv-1")
    for profile in "admin", "apps/shop", "kv-0/backup":
        assert (DIR / profile / "addresses").read_text().split() == ["kv-0:2379", "kv-2:2379", "new:2379"]
    assert (DIR / "kv-0/node.env").read_text() == founder
    assert parse_arguments("", [], variables_in(DIR / "new/node.env")).join == ["kv-0:2380", "kv-2:2380"]
    assert " MEMBER ADD 5=kv-1:2380\n" in set_up(DIR, "--add", "kv-1")
    assert variables_in(DIR / "kv-1/node.env")["RAFTKV_ID"] == "5"
    assert (DIR / "kv-1/peer.key").read_text() != key
    assert read_description(ADMIN).cluster_id == "ab" * 16


@pytest.mark.parametrize("has_got_another_id", [False, True])
def test_removal_of_a_member_can_be_undone(has_got_another_id, monkeypatch):
    set_up_with_app()
    members, files = read_description(ADMIN).members, contents(DIR / "kv-0")
    set_up(DIR, "--remove", "kv-0")
    if has_got_another_id:
        assert "whether kv-0 is still member 1" in set_up(DIR, "--add", "kv-0")
        set_up(DIR, "--remove", "kv-0")
    monkeypatch.setattr(Members, "why_not_gone", lambda _, asked: {m: STILL_A_MEMBER * (m.id == 1) for m in asked})
    assert "kv-0 is member 1 again" in set_up(DIR, "--add", "kv-0")
    assert (read_description(ADMIN).members, (DIR / "kv-0/node.env").read_bytes()) == (members, files["node.env"])
    assert has_got_another_id or contents(DIR / "kv-0") == files
    set_up(DIR, "--remove", "kv-0", "--force")
    assert "kv-0 will be member" in set_up(DIR, "--add", "kv-0"), "a revoked machine stays removed"


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_common_settings_reach_each_machine_and_its_own_override_them(encoding):
    set_up(DIR, "a", "b")
    with (DIR / "b/node.env").open("a") as file:
        file.write("RAFTKV_LEASES=on\n")
    (DIR / "common.env").write_text("# für uns\r\nexport RAFTKV_LEASES = off\r\nRAFTKV_MAX_STATE_BYTES=1GiB", encoding)
    set_up(DIR, "--add", "c")
    assert [config_of(each).leases for each in "abc"] == ["off", "on", "off"]
    assert {config_of(each).max_state_bytes for each in "abc"} == {1 << 30}
    for line, advice in ("LEASES off", "line 1 is no setting"), ("RAFTKV_ID=1", "differs between"):
        (DIR / "common.env").write_text(line)
        assert advice in refusal(DIR, status=1)
    (DIR / "common.env").write_text("")
    set_up(DIR)
    assert (config_of("a").leases, contents(DIR, "*.old")) == ("auto", {})


@pytest.mark.parametrize("is_common_first", [False, True])
def test_own_setting_among_the_generated_ones_overrides_the_common_one_until_it_is_deleted(is_common_first):
    def share(gib):
        (DIR / "common.env").write_text(f"RAFTKV_LEASES=off\nRAFTKV_MAX_STATE_BYTES={gib}GiB")
        set_up(DIR)
        return [(each.leases, each.max_state_bytes >> 30) for each in map(config_of, "ab")]

    def edit(name, old, new):
        path = DIR / name / "node.env"
        path.write_text(re.sub(old, new, path.read_text(), count=1))

    set_up(DIR, "a", "b")
    if is_common_first:
        share(1)
    edit("a", "\n", "\nRAFTKV_LEASES=on\n")
    edit("b", "MAX_STATE_BYTES=.*", "MAX_STATE_BYTES=5GiB")
    for gib in 1, 2:
        assert share(gib) == [("on", gib), ("off", 5)]
    edit("a", "RAFTKV_LEASES=on\n", "")
    assert share(2) == [("off", 2), ("off", 5)]


def test_setting_that_only_the_new_machine_lacks_is_named():
    set_up(DIR, "a", "b")
    for name, own in ("a", "RAFTKV_LEADER_PRIORITY=1"), ("b", ""):
        with (DIR / name / "node.env").open("a") as file:
            file.write(f"RAFTKV_LEASES=off\nRAFTKV_HISTORY_RETENTION=1h\n{own}")
    assert re.findall(r"lacks the RAFTKV_(\w+)", set_up(DIR, "--add", "c")) == ["HISTORY_RETENTION", "LEASES"]


def test_edits_are_not_lost():
    set_up(DIR, *HOSTS)
    below, above, unit = DIR / "kv-0/node.env", DIR / "kv-1/node.env", DIR / "kv-0/raftkv-backup.timer"
    below.write_bytes(below.read_bytes().replace(b"\n", b"\r\n") + b"RAFTKV_LEASES=off\r\n")
    above.write_bytes(edited := b"# f\xfcr uns\n" + above.read_bytes())
    unit.write_text("mine")
    assert "c/kv-1/node.env had other contents" in set_up(DIR, "--memory", "16GiB")
    config = config_of("kv-0")
    assert (config.leases, config.max_state_bytes >> 30, unit.read_text()) == ("off", 6, "mine")
    assert contents(DIR, "*.old") == {"kv-1/node.env.old": edited}


@slow_test
@pytest.mark.parametrize("change", [[], ["--add", "b", "--memory", "2GiB"], ["--renew"]], ids=["new", "add", "renew"])
def test_command_can_be_repeated_after_the_disk_was_full_at_any_file(change, monkeypatch):
    def texts(folder):
        described = replace(read_description(folder / "admin"), cas=(), peer_cas=(), issued=())
        return described, {name: b"-----BEGIN" in text or text for name, text in contents(folder).items()}

    def replace_or_fail(source, target, original=os.replace):
        if next(written) == step:
            raise OSError(errno.ENOSPC, "No space left on device")
        original(source, target)

    set_up(DIR, "a")
    set_up(DIR, "a", *change)
    for step in count():
        folder, written = Path(f"step{step}"), count()
        if change:
            set_up(folder, "a")
        with monkeypatch.context() as patch:
            patch.setattr(os, "replace", replace_or_fail)
            done = run_main(main, folder, "a", *change)
        if done.status == 0:
            break
        assert done.errors.endswith(b"No space left on device; correct that, and repeat the command\n")
        keys = contents(folder, "*.key")
        set_up(folder, "a", *change)
        assert keys.items() <= contents(folder).items()
        assert (texts(folder), len(certificates(folder))) == (texts(DIR), len(certificates(DIR)))
    assert step >= 4


def test_description_of_format_1_still_opens():
    """In the sample, kv-3 has replaced the founder kv-1."""
    set_up(DIR, *HOSTS)
    (ADMIN / "cluster.json").write_bytes((ROOT / "tests/modules/tools/deploy/samples/description-1.json").read_bytes())
    set_up(DIR, "--add", "kv-4")
    cluster = read_description(ADMIN)
    assert (cluster.cluster_id, cluster.memory_bytes) == ("ab" * 16, 8 << 30)
    assert {each.id: each.host for each in cluster.members} == {1: "kv-0", 3: "kv-2", 4: "kv-3", 5: "kv-4"}
    assert variables_in(DIR / "kv-0/node.env")["RAFTKV_MEMBERS"] == "kv-0:2380 kv-1:2380 kv-2:2380"


def test_a_host_with_a_user_is_refused_with_the_option_to_use():
    assert "--ssh-user" in refusal(DIR, "deploy@kv1")
