"""Logins and sudo passwords, with stand-ins for ssh and sudo that connect nowhere. tests/hosts has the real ones."""

import os
import pwd
import re
import shutil
import subprocess
import sys
from contextlib import closing, redirect_stderr
from pathlib import Path
from unittest.mock import Mock

import pytest

from raftkv.tools.deploy.ssh import connections, login_output, root_shell, tunnels
from raftkv.tools.deploy.ssh.connections import Connections, SshFailed
from raftkv.tools.deploy.ssh.root_shell import NotRoot, RootShell, SudoPasswords
from raftkv.tools.shell.command_line import split_literally, with_tool_first
from tests.support.processes import wait_until
from tests.support.setup_folders import write_script

pytestmark = pytest.mark.skipif(not shutil.which("ssh"), reason="needs ssh, to read a configuration")
REAL_SSH = shutil.which("ssh")
SSH = f"""
[ "$1" != -G ] || exec {REAL_SSH} -F config "$@"
echo "$*" >>arguments
for word; do [ "$last" != -l ] || export LOGIN=$word; last=$word; done
[ "$1" = -fN ] || {{ printf Welcome; exec sh -c "$last"; }}
echo "$LOGIN@$last" >>logins
! cat "error-for-$LOGIN" >&2 2>/dev/null || exit 255
"""
SUDO = """
if [ "$1" = -n ]; then shift; else prompt=$3; shift 3; fi
[ -e password ] || exec "$@"
for _ in ${prompt:+1 2 3}; do
    printf %s "$prompt" >&2
    read -r given || break
    [ "$given" != "$(cat password)" ] || exec "$@"
done
echo "sudo: a password is required" >&2; exit 1
"""
DENIED = "Permission denied (publickey)."


@pytest.fixture(autouse=True)
def stand_ins(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:{os.environ['PATH']}")
    for name, text in {"ssh": SSH, "sudo": SUDO, "id": '[ "$LOGIN" = root ]; echo $?'}.items():
        write_script(tmp_path / "bin" / name, text)
    Path("config").write_text("User deploy")


@pytest.fixture
def ssh():
    with closing(Connections()) as opened:
        yield opened


def echo(shell):
    return shell.start("cat").communicate(b"input")[0]


def logins():
    return Path("logins").read_text().split()


def at_terminal(monkeypatch, *typed):
    monkeypatch.setattr(root_shell, "getpass", getpass := Mock(side_effect=typed))
    monkeypatch.setattr("sys.stdin", Mock())
    return getpass


def test_option_precedes_the_configured_user_and_root_precedes_the_local_name(ssh, monkeypatch):
    assert Connections("given").users("a") == ["given"]
    assert ssh.users("a") == ["deploy", "root"]
    monkeypatch.setattr(pwd, "getpwuid", lambda _: Mock(pw_name="deploy"))
    assert ssh.users("a") == ["root", "deploy"]


@pytest.mark.parametrize("refusal", ["error-for-deploy", "password"])
def test_root_is_tried_after_a_refusal_by_the_login_or_by_sudo(refusal, ssh):
    Path(refusal).write_text(DENIED)
    shell = RootShell("a", ssh, SudoPasswords())
    assert echo(shell) == echo(shell) == b"input"
    assert logins() == ["deploy@a", "root@a"]


@pytest.mark.parametrize("error", ["Host key verification failed", "connect to host a port 22: Permission denied"])
def test_no_other_user_is_tried_after_another_error(error, ssh):
    Path("error-for-deploy").write_text(f"A banner\n{error}\r\nConnection closed by UNKNOWN port 65535\n")
    with pytest.raises(SshFailed, match=f"^{error}; try `ssh deploy@a`"):
        echo(RootShell("a", ssh, SudoPasswords()))
    assert logins() == ["deploy@a"]


@pytest.mark.parametrize("setting", ["ProxyCommand sh sign-on", 'ProxyCommand false\nMatch exec "sh sign-on"'])
@pytest.mark.parametrize("end", ["\n", ""])
def test_link_of_a_single_sign_on_is_shown_while_ssh_waits(setting, end, ssh, monkeypatch):
    write_script(Path("bin/ssh"), f'exec {REAL_SSH} -F config "$@"')
    Path("config").write_text(setting)
    Path("sign-on").write_text(f"[ -s shown ] || printf 'Open LINK{end}' >&2; until [ -s shown ]; do sleep 0.01; done")
    monkeypatch.setattr(login_output, "_POLL_S", 0.02)
    with open("shown", "w") as shown, redirect_stderr(shown), pytest.raises(SshFailed):
        ssh.connect("a", "root")
    assert Path("shown").read_text().startswith("a| Open LINK\n")


def test_instructions_of_a_failed_login_are_shown(ssh, capfd):
    Path("error-for-deploy").write_text("Log in at LINK\nthen try again\nConnection closed by UNKNOWN port 65535\n")
    with pytest.raises(SshFailed, match="then try again"):
        ssh.log_in("a")
    assert capfd.readouterr().err == "a| Log in at LINK\n"


def test_ssh_writes_directly_to_a_terminal(ssh, monkeypatch, capfd):
    write_script(Path("bin/ssh"), '[ "$1" != -fN ] || echo Touch the key >&2')
    monkeypatch.setattr("sys.stderr", Mock(isatty=lambda: True))
    ssh.log_in("a")
    assert capfd.readouterr().err == "Touch the key\n"


def test_refusal_of_the_first_user_is_not_shown(ssh, capfd):
    Path("error-for-deploy").write_text(DENIED)
    ssh.log_in("a")
    assert capfd.readouterr().err == ""


@pytest.mark.parametrize(("route", "seconds"), [("ProxyCommand sign-on", 120), ("", 15)])
def test_proxy_command_gets_the_configured_time_for_its_login(route, seconds, ssh):
    Path("config").write_text(f"ConnectTimeout 120\n{route}")
    ssh.log_in("a")
    assert f"-oConnectTimeout={seconds} " in Path("arguments").read_text()


def test_first_refusal_is_reported_if_the_second_attempt_is_blocked(ssh):
    Path("error-for-deploy").write_text(DENIED)
    Path("error-for-root").write_text("Connection refused")
    with pytest.raises(SshFailed, match=r"Permission denied.*Connection refused"):
        echo(RootShell("a", ssh, SudoPasswords()))


def test_each_jump_host_gets_one_connection_even_if_it_is_a_member(ssh):
    Path("config").write_text("User deploy\nHost b c\nProxyJump a\nHost d\nProxyJump a,guest@[::1]:2222")
    for host in "bacd":
        ssh.log_in(host)
    assert logins() == ["@a", "deploy@b", "deploy@c", "guest@::1", "deploy@d"]


def test_password_is_asked_for_once_and_is_sent_only_when_sudo_prompts(ssh, monkeypatch):
    getpass = at_terminal(monkeypatch, "typo", secret := "s3cret '$ö\\")
    Path("password").write_text(secret)
    passwords = SudoPasswords()
    shells = [RootShell(host, ssh, passwords) for host in "ab"]
    assert {echo(each) for each in shells * 2} == {b"input"}
    assert b"s3cret" not in shells[0].start("env; cat arguments").communicate()[0]
    Path("password").unlink()
    assert echo(shells[0]) == b"input"
    assert getpass.call_count == 2


@pytest.mark.parametrize("typed", [[""], [EOFError], ["a", "b", "c"]])
def test_sudos_refusal_is_reported_if_root_cannot_log_in_either(typed, ssh, monkeypatch):
    at_terminal(monkeypatch, *typed)
    Path("password").write_text("right")
    Path("error-for-root").write_text(DENIED)
    with pytest.raises(NotRoot, match=r"as deploy@a \(sudo: a password is required\)"):
        echo(RootShell("a", ssh, SudoPasswords()))


def test_forbidden_port_does_not_end_the_tunnels_to_a_permitted_one(monkeypatch):
    monkeypatch.setattr(tunnels, "_open_tunnel", Mock(side_effect=[PermissionError, "tunnel", PermissionError]))
    monkeypatch.setattr(tunnels.connecting, "connect", Mock(return_value="direct"))
    warnings = []
    with closing(tunnels.Tunnels({"192.0.2.1:2379": Mock()}, warnings.append)) as routes:
        taken = [routes.connect(("192.0.2.1", port), 1) for port in (2380, 2379, 2379, 2379)]
    assert taken == ["direct", "tunnel", "direct", "direct"]
    [warning] = warnings
    assert "port 2379" in warning


def test_control_sockets_are_private_and_end_with_a_killed_command():
    code = f"from {connections.__name__} import *; (c := Connections()).log_in('a'); print(flush=True); input()"
    with subprocess.Popen([sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        directory = Path(re.search(r"-S (\S+)", Path("arguments").read_text())[1]).parent
        assert directory.stat().st_mode & 0o777 == 0o700
        process.kill()
    wait_until(lambda: not directory.exists(), "the sockets are deleted")


@pytest.mark.parametrize("options", [["--ssh"], ["--ssh-user", "backup"]])
def test_options_may_precede_the_command(options):
    assert split_literally([*options, "GET", "key"]) == (options, ["GET", "key"])
    assert with_tool_first([*options, "init"]) == ["init", *options]
