"""What `raftkv apply` makes of its arguments, its folder and a machine's report. tests/hosts has real machines."""

import io
import shutil
import zipfile
from base64 import b64encode
from dataclasses import replace
from hashlib import sha256
from pathlib import Path
from unittest.mock import Mock

import pytest

from raftkv.tools.deploy import setup
from raftkv.tools.deploy.apply import main
from raftkv.tools.deploy.editing.history import History
from raftkv.tools.deploy.folder import read_certificates, read_description, write_description
from raftkv.tools.deploy.members.safety import STILL_A_MEMBER, Members
from raftkv.tools.deploy.planning.steps import Action, Step
from raftkv.tools.deploy.rollout import loop, site
from raftkv.tools.deploy.rollout.membership import lockouts
from raftkv.tools.deploy.rollout.package import read_package
from raftkv.tools.deploy.rollout.remote import Remote
from raftkv.tools.deploy.rollout.reports import INSTALLED_FILES
from raftkv.tools.deploy.ssh.connections import SshFailed
from raftkv.tools.deploy.ssh.root_shell import RootShell
from raftkv.tools.doctor.certificates import MemberCertificates, SeenClient, TlsInUse
from tests.modules.tools.deploy.test_released_folders import SAMPLES, unpack
from tests.modules.tools.deploy.test_setup import ADMIN, DIR, set_up_with_app
from tests.support.programs import run_main
from tests.support.setup_folders import FakeMachine, contents, set_up

pytestmark = pytest.mark.usefixtures("without_machines")


@pytest.fixture(autouse=True)
def installed(monkeypatch):
    """The files that the machines report, by their paths in the folder."""

    def report(remote, sent, verb, *_):
        if verb == "install_outdated":
            files.update({f"{remote._machine.name}/{name}": content for name, content in sent.items()})
            return ""
        assert verb in ("check", "probe") or (verb == "report" and remote.is_locked)
        assert not any(b"PRIVATE KEY" in each for each in sent.values())
        lines = ["Welcome!", "fact running"]
        for name in INSTALLED_FILES:
            if content := files.get(f"{remote._machine.name}/{name}"):
                lines += [f"fact {kind}:{name} {b64encode(content).decode()}" for kind in ("installed", "running")]
                lines.append(f"fact digest:{name} {sha256(content).hexdigest()}")
        return "\n".join(lines)

    files = {}
    monkeypatch.setattr(Remote, "run", report)
    monkeypatch.delattr(RootShell, "start")
    monkeypatch.setattr(site, "with_members", lambda now, _: now)
    return files


def apply(*words):
    before = contents(Path())
    done = run_main(main, *words)
    assert contents(Path()) == before
    return done.status, (done.out + done.errors).decode()


def write_wheel(name):
    Path("wheels").mkdir(exist_ok=True)
    zipfile.ZipFile(path := Path("wheels", f"{name}-py3-none-any.whl"), "w").close()
    return path


@pytest.mark.parametrize(("options", "printed"), [("--ssh", ""), ("--ssh-user deploy", " --ssh-user deploy")])
def test_setup_passes_its_ssh_user_on_to_apply(options, printed):
    set_up(DIR, "a")
    done = run_main(setup.main, str(DIR), "--renew", *options.split())
    assert f"`raftkv apply {DIR}{printed} --package WHEELS`" in done.out.decode()


def test_steps_by_hand_log_in_as_the_ssh_user_and_use_sudo():
    printed = set_up(DIR, "a", "--ssh-user", "deploy")
    assert f"  tar -cC {DIR} a | ssh deploy@a tar -xo && ssh -t deploy@a 'sudo a/install.sh'\n" in printed
    write_description(ADMIN, replace(read_description(ADMIN), cluster_id="ab" * 16))
    printed = set_up(DIR, "--move", "a", "b", "--ssh-user", "deploy")
    assert "ssh -t deploy@b 'sudo raftkv-machine " in printed
    assert "root@" not in printed


@pytest.mark.parametrize(
    ("old", "new", "warns"),
    [
        ("hub:5000/raftkv:2.10.0", "hub:5000/raftkv:v2.9.0", True),
        ("raftkv:2.9.0", "raftkv:2.10.0", False),
        ("raftkv:2.9.0", "raftkv:2.9", False),
        ("raftkv:2.9.0", "ours:1.0.0", False),
    ],
)
def test_plan_warns_if_the_tags_of_the_images_show_a_downgrade(old, new, warns, installed):
    set_up(DIR, "a", "--for", "compose", "--image", old)
    installed |= contents(DIR)
    set_up(DIR, "--image", new)
    assert (f"Warning: a gets a downgrade from the image {old} to {new}" in apply(DIR, "--dry-run")[1]) == warns


@pytest.mark.parametrize("form", ["systemd", "compose"])
def test_only_a_changed_setting_of_the_node_leads_to_a_restart(form, installed):
    set_up(DIR, "a", "--for", form)
    installed |= contents(DIR)
    assert "nothing to do" in apply(DIR, "--dry-run")[1]
    set_up(DIR, "--renew")
    (DIR / "a/node.env").write_bytes(installed["a/node.env"].replace(b"\n", b"\r\n") + b"# a comment")
    backups = DIR / "a" / ("compose.yaml" if form == "compose" else "raftkv-backup.service")
    backups.write_text(backups.read_text().replace("--keep 8", "--keep 3"))
    assert "a: install its folder\n" in apply(DIR, "--dry-run")[1]
    (DIR / "common.env").write_text("RAFTKV_LEASES=off")
    assert "restart the node\n       node.env: + RAFTKV_LEASES=off\n" in apply(DIR, "--dry-run")[1]
    status, said = apply(DIR)
    assert (status, "add --yes" in said) == (2, True)


@pytest.mark.parametrize(("answer", "begins"), [(b"Y\n", True), (b"\n", False), (b"", False), (b"n\xf6\n", False)])
def test_only_a_yes_at_the_terminal_begins_the_run(answer, begins, monkeypatch, capsys):
    set_up(DIR, "a")
    monkeypatch.setattr("sys.stdin", Mock(buffer=io.BytesIO(answer)))
    monkeypatch.setattr(Remote, "lock", lock := Mock(side_effect=KeyboardInterrupt))
    assert (main([str(DIR)]), lock.called) == (130 if begins else 1, begins)
    out, errors = capsys.readouterr()
    assert ("The plan" in out, "interrupted" in errors) == (True, begins)


@pytest.mark.parametrize("form", ["systemd", "compose"])
def test_node_that_cannot_be_restarted_gets_a_revocation_but_no_new_settings(form, installed, monkeypatch):
    set_up(DIR, "a", "--for", form)
    write_description(ADMIN, replace(read_description(ADMIN), cluster_id="ab" * 16))
    installed |= (before := contents(DIR))
    set_up(DIR, "--revoke", "root")
    set_up(DIR, "--renew", "--memory", "2GiB")
    monkeypatch.setattr(Remote, "lock", Mock())
    monkeypatch.setattr(Remote, "is_locked", True)
    monkeypatch.setattr(loop, "_SETTLE_S", 0)
    assert b"a is not restarted" in run_main(main, DIR, "--yes").out
    changed = {name for name in before if installed[name] != before[name]}
    assert changed >= {"a/crl.pem", "a/server.pem", "a/peer.pem"}
    assert changed.isdisjoint({"a/node.env", "a/compose.yaml"})
    assert "The plan" not in apply(DIR, "--dry-run")[1]


def test_edit_that_an_update_would_replace_is_named_before_the_question():
    folder = unpack(SAMPLES / "folders-1.4.0.tar.xz", "systemd")
    script = folder / read_description(folder / "admin").members[0].name / "install.sh"
    script.write_text(script.read_text() + "echo mine\n")
    for options in [], ["--dry-run"]:
        assert "install.sh.old. Repeat any changes" in apply(folder, *options)[1]


def test_old_copy_of_the_folder_is_refused_but_the_latest_may_revert_a_setting(installed):
    set_up(DIR, "a")
    shutil.copytree(DIR, "copy")
    (DIR / "common.env").write_text("RAFTKV_LEASES=off")
    set_up(DIR)
    installed |= contents(DIR)
    status, said = apply("copy", "--yes")
    assert (status, "node.env: - RAFTKV_LEASES=off" in said, "The plan" in said) == (1, True, False)
    (DIR / "common.env").write_text("")
    set_up(DIR)
    assert apply("copy", "--overwrite", "--dry-run") == apply(DIR, "--dry-run")


@pytest.mark.parametrize("options", [[], ["--memory", "2GiB"]])
def test_folder_of_1_4_0_knows_what_it_has_installed(options, installed):
    installed |= contents(folder := unpack(SAMPLES / "folders-1.4.0.tar.xz", "systemd"))
    if options:
        set_up(folder, *options)
    assert apply(folder, "--dry-run")[1].count("ask_cluster.py") == 4


@pytest.mark.parametrize("form", ["systemd", "compose"])
def test_each_file_that_install_sh_copies_is_compared(form, tmp_path):
    set_up(DIR, "a", "--for", form)
    assert FakeMachine(tmp_path / "root").install(tmp_path / DIR / "a").returncode == 0
    files = contents(DIR / "a")
    assert {*contents(tmp_path / "root").values()} == {files[name] for name in INSTALLED_FILES if name in files}


@pytest.fixture
def replacing(monkeypatch):
    """The site of a cluster of one, whose folder has `new` in place of `old`."""
    set_up(DIR, "old")
    write_description(ADMIN, replace(read_description(ADMIN), cluster_id="ab" * 16))
    monkeypatch.setattr(Members, "why_not_gone", lambda _, machines: dict.fromkeys(machines, STILL_A_MEMBER))
    set_up(DIR, "--add", "new")
    set_up(DIR, "--remove", "old")
    monkeypatch.setattr(Members, "why_not_gone", lambda _, machines: dict.fromkeys(machines, ""))
    return site.SshSite(DIR.absolute(), site.Options("root", None, False, True, 1.0), print)


def test_only_member_is_found_until_its_replacement_has_taken_over(replacing, monkeypatch):
    cluster = read_description(ADMIN)
    assert "old:2379" in (ADMIN / "addresses").read_text()
    assert 'RAFTKV_JOIN="old:2380"' in (DIR / "new/node.env").read_text()
    (DIR / "new/backup.env").write_text("EDITED=meanwhile")
    replacing.take(Step(Action.REVOKE, *cluster.removed))
    assert "old:" not in (ADMIN / "addresses").read_text()
    monkeypatch.setattr(Remote, "run", run := Mock(return_value=""))
    replacing.take(Step(Action.INSTALL, *cluster.members))
    folder = contents(DIR / "new")
    assert [name for name, sent in run.call_args.args[0].items() if sent != folder[name]] == ["backup.env"]


def test_removed_machine_is_not_retired_if_ssh_reaches_no_machine(replacing, monkeypatch):
    replacing.take(Step(Action.REVOKE, *read_description(ADMIN).removed))
    monkeypatch.setattr(Remote, "run", Mock(side_effect=SshFailed("Permission denied")))
    monkeypatch.setattr(site, "with_members", lambda now, _: replace(now, leader=2).with_member(2))
    assert run_main(main, DIR, "--yes").status == 1
    assert History(DIR).retired == set()


def test_recovery_on_a_removed_machine_is_seen(replacing, monkeypatch):
    reports = {"old": f"fact member 1\nfact cluster {'cd' * 16}", "new": f"fact cluster {'ab' * 16}"}
    monkeypatch.setattr(Remote, "run", lambda remote, *_: reports[remote._machine.name])
    status, said = apply(DIR, "--dry-run")
    assert (status, "old has cluster cdcdcdcd" in said, "The plan" in said) == (1, True, False)


def test_wrong_arguments_name_the_fix():
    for form in "systemd", "compose", "kubernetes":
        set_up(form, "kv-0", "--for", form)
    write_wheel("raftkv-1.10.0")
    write_wheel("raftkv-1.5.0").write_text("cut off")
    for words, fix in {
        "kubernetes": "kubectl apply -f kubernetes/kubernetes",
        "systemd/admin": "name the folder that `raftkv setup` has written, such as systemd\n",
        "sytsemd": "or systemd",
        ".": "or systemd",
        "compose --package wheels": "--image",
        "systemd --package missing": "No such file",
        "systemd --package .": "no wheel of raftkv",
        "systemd --package wheels": "has raftkv 1.5.0 and 1.10.0; keep only one version",
        "systemd --package wheels/raftkv-1.5.0-py3-none-any.whl": "damaged",
    }.items():
        status, said = apply(*words.split())
        assert (status, said.count("\n"), fix in said) == (2, 1, True), said


def test_package_needs_no_index_if_it_has_dependencies():
    alone = read_package(write_wheel("raftkv-1.5.0"))
    assert (read_package(Path("wheels")), alone.is_complete) == (alone, False)
    write_wheel("h11-1")
    whole = read_package(Path("wheels"))
    assert (whole.is_complete, whole.name == alone.name) == (True, False)


@pytest.mark.parametrize("content", ["", "[]", '{"format": 2, "settings": {}, "retired": []}'])
def test_damaged_history_is_named(content):
    set_up(DIR, "a")
    (ADMIN / "history.json").write_text(content)
    assert "history.json: it is damaged" in apply(DIR)[1]


@pytest.mark.parametrize(
    ("change", "names"),
    [("--renew", []), ("--revoke shop", ["shop"]), ("--replace-cas now", ["shop"]), ("--remove kv-1", ["backup"])],
)
def test_clients_that_would_be_locked_out_are_named_only_beforehand(change, names):
    def named(side):
        found = lockouts(read_description(ADMIN), cas, [MemberCertificates(1, "", "", side, side, clients)])
        return [line.split("'")[1] for line in found]

    set_up_with_app()
    profiles = DIR / "apps/shop", DIR / "kv-1/backup"
    clients = [SeenClient(each.name, "web", *read_certificates(each / "client.pem"), True, 0) for each in profiles]
    before = TlsInUse(None, read_certificates(ADMIN / "ca.pem"), frozenset())
    set_up(DIR, *change.split())
    cas = read_certificates(ADMIN / "ca.pem")
    assert named(before) == names
    assert named(replace(before, revoked={each.certificate.serial_number for each in clients})) == []
    clients = [SeenClient("backup", "kv-1", clients[1].certificate, True, 0)]
    assert named(before) == []


@pytest.mark.parametrize("file", ["common.env", "b/node.env"])
@pytest.mark.parametrize(
    ("line", "fix"),
    [("RAFTKV_LEASE=off", "RAFTKV_LEASES?"), ("LEASES=off", "write RAFTKV_LEASES"), ("RAFTKV_LEASES=of", "on or off")],
)
def test_mistaken_setting_is_named_once_until_it_is_corrected(file, line, fix):
    set_up(DIR, "a", "b")
    good = (DIR / file).read_text() + "TZ=UTC\nRAFTKV_TLS_CRL=/only/there\n"
    (DIR / file).write_text(good + line)
    for said in apply(DIR, "--dry-run")[1], set_up(DIR):
        (warning,) = (each for each in said.splitlines() if fix in each)
        assert f"{DIR / file}: " in warning
    (DIR / file).write_text(good)
    assert "Warning: /" not in apply(DIR, "--dry-run")[1]


@pytest.mark.parametrize("form", ["systemd", "compose"])
def test_only_compose_allows_a_comment_after_a_value(form):
    set_up(DIR, "a", "--for", form)
    (DIR / "common.env").write_text("RAFTKV_LEASES=off # why")
    assert ("on or off" in set_up(DIR)) == (form == "systemd")


def test_removed_machine_is_told_how_to_return(tmp_path):
    set_up_with_app()
    machine, folder = FakeMachine(tmp_path / "root"), tmp_path / DIR / "kv-1"
    assert machine.install(folder).returncode == 0
    set_up(DIR, "--add", "new")
    said = set_up(DIR, "--remove", "kv-1")
    assert ("--package" in said, "--add kv-1` undoes" in said) == (True, True)
    set_up(DIR, "--remove", "kv-1", "--force")
    assert "node.env.old" not in set_up(DIR, "--add", "kv-1")
    assert "uninstall" in str(machine.install(folder).stderr)
    next((tmp_path / "root").rglob("system/raftkv.service")).unlink()
    said = str(machine.install(folder).stderr)
    assert ("uninstall" in said, "/var/lib/raftkv" in said) == (False, True)


@pytest.mark.parametrize("has_successor", [False, True])
def test_removal_of_the_only_founder_prints_all_steps_and_can_be_undone(has_successor, replacing, monkeypatch):
    monkeypatch.setattr(Members, "why_not_gone", lambda _, machines: dict.fromkeys(machines, STILL_A_MEMBER))
    monkeypatch.setattr(Members, "has_voter_among", lambda *_: has_successor)
    said = set_up(DIR, "--remove", "old")
    assert f" MEMBER REMOVE 1\n  raftkv setup {DIR} --remove old\n" in said
    assert "as a voter: new" in said
    assert "It may still be member 1" in set_up(DIR)
    assert ("old:" in (ADMIN / "addresses").read_text()) != has_successor
    assert "old is member 1 again" in set_up(DIR, "--add", "old")
    assert (ADMIN / "addresses").read_text() == "old:2379\nnew:2379\n"


def test_crlf_changes_nothing_on_the_machines_and_setup_repairs_the_scripts(installed, tmp_path):
    set_up(DIR, "a")
    installed |= contents(DIR)
    for name, content in installed.items():
        (DIR / name).write_bytes(content.replace(b"\n", b"\r\n"))
    assert "nothing to do" in apply(DIR, "--dry-run")[1]
    assert ".old" not in set_up(DIR)
    assert FakeMachine(tmp_path / "root").install(tmp_path / DIR / "a").returncode == 0


def test_keys_that_others_can_read_get_a_warning_with_the_fix():
    set_up(DIR, "a")
    (ADMIN / "ca.key").chmod(0o644)
    assert "chmod" not in set_up(DIR)
    for folder in DIR, ADMIN:
        folder.chmod(0o755)
    for said in set_up(DIR), apply(DIR, "--dry-run")[1]:
        assert f"run: chmod -R go-rwx {DIR.resolve()}\n" in said
