"""What the machines' scripts do about backups, with stand-ins for systemd and Docker."""

import re
import subprocess

import pytest

from raftkv.tools.deploy.rendering.templates import script


def shell(folder, *lines):
    return subprocess.check_output(
        ["sh", "-euc", "\n".join(lines), "sh", "verb", "form", "wanted"], cwd=folder, text=True
    )


@pytest.mark.parametrize("program", ["agent_package.sh", "agent_image.sh"])
def test_resumed_upgrade_keeps_no_further_backup_if_it_has_one(program, tmp_path):
    def kept_by(name, wanted, option=""):
        return shell(
            tmp_path,
            script("agent.sh").partition("\ntimeout=$4")[0].replace("\ncd /\n", "\n"),
            script(program),
            'docker() { echo "sha256:$wanted"; }; backup_folder() { echo .; }',
            f"make_backup() {{ touch -d tomorrow {name}.raftkv; }}",
            f"work=. wanted={wanted}; do_back_up {option}",
        ).strip()

    first = kept_by(1, "a")
    assert kept_by(2, "a", "--resumed") == first == "./1-before-upgrade-to-a.raftkv"
    kept_by(3, "b", "--resumed")
    kept_by(4, "a")
    kept_by(5, "")
    kept_by(6, "", "--resumed")
    assert sorted(each.name[0] for each in tmp_path.glob("*before-upgrade*")) == [*"13456"]


def test_backup_before_an_upgrade_is_plain_although_the_unit_compresses(tmp_path):
    kept = shell(
        tmp_path,
        script("agent.sh").partition("\ntimeout=$4")[0].replace("\ncd /\n", "\n"),
        "wanted_build() { :; }; backup_folder() { echo .; }",
        "make_backup() { touch -d tomorrow 1.raftkv.zst; }",
        "make_plain_backup() { echo plain >2.raftkv; touch -d tomorrow 2.raftkv; }",
        "work=.; do_back_up",
    )
    assert kept == "./2-before-upgrade.raftkv\n"
    assert (tmp_path / kept.strip()).read_text() == "plain\n"


@pytest.mark.parametrize("words", ["/backups --compress", "--compress /backups"])
def test_folder_of_a_unit_that_compresses_is_found(words, tmp_path):
    unit = f"service_lines() {{ echo 'ExecStart=raftkv BACKUP {words} --keep 8'; }}; unit_folder=. root="
    assert shell(tmp_path, script("machine_systemd.sh"), unit, "backup_folder") == "/backups\n"


@pytest.mark.parametrize(
    ("name", "command"),
    [
        ("machine.sh", "backup_folder() { echo .; }; list_backups"),
        ("jobs.sh", 'beside_backups() { sh -ec "$1"; }; backups'),
    ],
)
def test_backups_of_both_forms_are_listed_by_their_time(name, command, tmp_path):
    backups = ["1.raftkv", "2.raftkv.zst", "3.raftkv"]
    for each in *backups, "4.raftkv.zst.part", "raftkv.part", "raftkv.prom":
        (tmp_path / each).touch()
    functions = re.findall(r"^\w*backups\(\) \{\n.*?^\}", script(name), re.MULTILINE | re.DOTALL)
    assert shell(tmp_path, *functions, command).split() == backups


@pytest.mark.parametrize(("result", "said"), [("JOB_RESULT=failed", "no space\n"), ("JOB_RESULT=done", ""), ("", "")])
def test_result_of_the_last_backup_outlasts_a_reboot(result, said, tmp_path):
    stand_ins = f"""
        unit_property() {{ [ $1 != Result ] || echo success; }}
        journalctl() {{
            case $* in
            *_SYSTEMD_INVOCATION_ID=ab) echo no space ;;
            *) printf '%s\\n' {result and f"MESSAGE=text {result} INVOCATION_ID=ab"} ;;
            esac
        }}"""
    assert shell(tmp_path, script("machine_systemd.sh"), stand_ins, "backup_failure") == said
