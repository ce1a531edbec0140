"""`raftkv setup` brings a folder of 1.3.0 up to date, and keeps the operator's edits."""

import json
import os
import shutil
import subprocess
import sys

import pytest
import yaml

from raftkv.tools.deploy.folder import FORMS
from raftkv.tools.deploy.setup import main
from tests.support.long_tests import slow_test
from tests.support.programs import run_main
from tests.support.releases import ROOT, program_of
from tests.support.secured_cluster import plain_environment, variables_in
from tests.support.setup_folders import HOSTS, contents, set_up

pytestmark = slow_test
WITHOUT_RECORD = "e4a27862ec15"


@pytest.fixture(scope="module")
def originals(tmp_path_factory):
    source = program_of(WITHOUT_RECORD, tmp_path_factory.mktemp("release")).parent
    for form in FORMS:
        command = [sys.executable, "-m", "raftkv", "setup", form, *HOSTS, "--for", form]
        environment = plain_environment() | {"PYTHONPATH": str(source)}
        subprocess.run(command, cwd=source, env=environment, check=True, capture_output=True)
    return source


@pytest.fixture
def old_folder(originals, tmp_path):
    return lambda form: shutil.copytree(originals / form, tmp_path / "old")


def edit(path, old, new):
    text = path.read_text()
    assert old in text
    path.write_text(text.replace(old, new))


def texts_in(folder):
    return {
        name: (text, os.access(folder / name, os.X_OK))
        for name, text in contents(folder).items()
        if not name.endswith((".pem", ".key", "secrets.yaml", "cluster.json", "history.json"))
    }


@pytest.mark.parametrize("options", [[], ["--memory", "4GiB", "--add", "kv-3"]])
@pytest.mark.parametrize("form", FORMS)
def test_unedited_folder_gets_the_texts_of_a_new_one(form, options, old_folder, tmp_path):
    """If this fails after a change of a template, undo that change in files_of_1_3.py."""
    set_up(new := tmp_path / "new", *HOSTS, "--for", form)
    for folder in (old := old_folder(form)), new:
        set_up(folder, *options)
    assert texts_in(old) == texts_in(new)


def test_edits_of_units_and_settings_outlast_the_update_and_later_changes(old_folder):
    folder = old_folder("systemd")
    unit, settings = folder / "kv-0/raftkv-backup.service", folder / "kv-0/node.env"
    edit(unit, "--keep 8", "--keep 3")
    edit(unit, "User=raftkv\n", "User=raftkv\nProtectProc=default\n")
    edit(settings, 'RAFTKV_LISTEN=":2380"\n', 'RAFTKV_LISTEN="[::]:2380"\nRAFTKV_TLS_CRL=/mine.pem\n')
    settings.write_text(f"{settings.read_text()}RAFTKV_LEASES=off\n", "utf-8-sig", newline="\r\n")
    for options in [], ["--memory", "2GiB"]:
        assert "Repeat any" not in set_up(folder, *options)
        text, found = unit.read_text(), variables_in(settings)
        assert ("--keep 3" in text, "SystemCallFilter" in text, "=invisible" in text) == (True, True, False)
        assert [found[f"RAFTKV_{key}"] for key in ("LISTEN", "TLS_CRL", "LEASES")] == ["[::]:2380", "/mine.pem", "off"]
        for key in "RAFTKV_MAX_STATE_BYTES", "RAFTKV_PEER_TLS_CRL":
            assert found[key] == variables_in(folder / "kv-1/node.env")[key]
    before = contents(folder)
    assert ".old" not in set_up(folder)
    assert contents(folder) == before


def test_edit_wins_over_a_newer_template_but_not_over_an_option(old_folder):
    def node(name):
        return yaml.safe_load((folder / name / "compose.yaml").read_text())["services"]["node"]

    folder = old_folder("compose")
    edit(folder / "kv-0/compose.yaml", '"4096m"\n', "5g\n    cpus: 2\n")
    edit(folder / "kv-1/compose.yaml", "  node:\n", "  node:\n    logging: {driver: journald}\n")
    assert set_up(folder).count("compare compose.yaml.new") == 1
    assert node("kv-0") == node("kv-2") | {"mem_limit": "5g", "cpus": 2}
    assert set_up(folder, "--memory", "1GiB").count("Repeat any changes") == 1
    assert node("kv-0") == node("kv-2") | {"mem_limit": "1024m", "cpus": 2}
    assert node("kv-1") == node("kv-2") | {"logging": {"driver": "journald"}}


def test_conflict_with_a_newer_template_costs_no_edit_if_the_upgrade_also_names_an_image(old_folder):
    path = old_folder("compose") / "kv-0/compose.yaml"
    edit(path, "  node:\n", "  node:\n    logging: {driver: journald}\n")
    edit(path, "- data:/data", "- /mnt/disk:/data")
    assert "Repeat any" not in set_up(path.parents[1], "--image", "new")
    node = yaml.safe_load(path.read_text())["services"]["node"]
    assert (node["image"], node["volumes"][0], node["logging"]) == ("new", "/mnt/disk:/data", {"driver": "journald"})


@pytest.mark.parametrize(
    ("form", "file", "line", "own"),
    [
        ("kubernetes", "kubernetes/nodes.yaml", " env:\n", "        - name: RAFTKV_TLS_CRL\n          value: /mine\n"),
        ("kubernetes", "kubernetes/nodes.yaml", " env:\n", '        - { name: "RAFTKV_TLS_CRL", value: /mine }\n'),
        ("compose", "kv-0/node.env", 'RAFTKV_ID="1"\n', "export RAFTKV_TLS_CRL=/mine\n"),
        ("systemd", "kv-0/node.env", 'RAFTKV_ID="1"\n', " RAFTKV_TLS_CRL = /mine\n"),
    ],
)
def test_operators_revocation_list_is_not_overridden(form, file, line, own, old_folder):
    edit(path := old_folder(form) / file, line, line + own)
    for options in [], ["--memory", "2GiB"]:
        set_up(path.parents[1], *options)
        text = path.read_text()
        assert (own in text, text.count("RAFTKV_TLS_CRL"), text.count("RAFTKV_PEER_TLS_CRL")) == (True, 1, 1)


def test_each_variable_of_a_pod_keeps_its_own_value(tmp_path):
    def add_edits(path):
        edit(path, "  env:\n", "  imagePullPolicy: Always\n        env:\n")
        edit(path, "        ports:\n", "        - name: TZ\n          value: UTC\n        ports:\n")
        return path.read_text()

    set_up(tmp_path / "edited", *HOSTS, "--for", "kubernetes")
    add_edits(edited := tmp_path / "edited/kubernetes/nodes.yaml")
    set_up(tmp_path / "plain", *HOSTS, "--for", "kubernetes")
    for name in "edited", "plain":
        set_up(tmp_path / name, "--memory", "2GiB")
    assert edited.read_text() == add_edits(tmp_path / "plain/kubernetes/nodes.yaml")


def test_edited_script_is_set_aside(old_folder):
    folder = old_folder("systemd")
    edit(script := folder / "kv-0/install.sh", "set -eu", "set -eux")
    edited = script.read_bytes()
    assert "install.sh.old. Repeat any changes" in set_up(folder)
    assert contents(folder, "*.old") == {"kv-0/install.sh.old": edited}
    assert script.read_bytes() == (folder / "kv-1/install.sh").read_bytes()


@pytest.mark.parametrize("content", ["", "[]", '{"format": 2, "texts": {}}', '{"format": 1, "texts": {"a": 1}}'])
def test_damaged_record_is_named(content, tmp_path):
    set_up(tmp_path, "kv-0")
    (tmp_path / "admin/written.json").write_text(content)
    done = run_main(main, tmp_path)
    assert (done.status, b"written.json: it is damaged" in done.errors) == (1, True)


def test_sample_of_the_record_tells_an_edit_from_what_was_generated(tmp_path):
    set_up(tmp_path, *HOSTS, "--memory", "2GiB")
    settings = tmp_path / "kv-0/node.env"
    expected = variables_in(settings) | {"RAFTKV_MONITORING_LISTEN": ":9100"}
    sample = shutil.copy(ROOT / "tests/modules/tools/deploy/samples/written-1.json", tmp_path / "admin/written.json")
    settings.write_text(json.loads(sample.read_text())["texts"]["1/node.env"])
    edit(settings, ":2381", ":9100")
    set_up(tmp_path)
    assert variables_in(settings) == expected
