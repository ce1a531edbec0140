"""What the machines' scripts do about backups, with stand-ins for systemd and Docker."""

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
