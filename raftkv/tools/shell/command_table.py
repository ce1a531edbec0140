"""The commands of the interactive client: their names, their arguments, and the calls that they make.

`parse` turns a line into a `ParsedCommand`. For common commands of redis-cli and etcdctl that do not exist here, the
error says what to use instead. `note` explains a result that a user of these programs may not expect.
"""

__lazy_modules__ = ["difflib", "raftkv.tools.doctor.diagnosis", "raftkv.tools.shell.commands.exports"]

import re
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from difflib import get_close_matches
from itertools import accumulate, takewhile
from textwrap import indent
from typing import Any, Final, NoReturn

from raftkv.client.client import Client, NodeStatus
from raftkv.common.system.paths import parse_path
from raftkv.tools.console import words
from raftkv.tools.console.arguments import LIKE_AN_ADDRESS, program_name
from raftkv.tools.console.words import UsageError, shown, to_bytes, to_text
from raftkv.tools.doctor.diagnosis import diagnose
from raftkv.tools.shell.commands import backups
from raftkv.tools.shell.commands.alarms import alarm
from raftkv.tools.shell.commands.clients import clients
from raftkv.tools.shell.commands.exports import export_keys, import_keys
from raftkv.tools.shell.commands.interventions import release
from raftkv.tools.shell.commands.keys import get, read_range, watch
from raftkv.tools.shell.commands.leases import lease, put
from raftkv.tools.shell.commands.locks import elect, lock, locks
from raftkv.tools.shell.commands.members import add_member, move_member, preview_addition, remove_member
from raftkv.tools.shell.commands.options import Options, lease_id, number, seconds, split_program, take_options
from raftkv.tools.shell.commands.programs import Held
from raftkv.tools.shell.commands.queues import (
    FAILED_SHOWN,
    cancel,
    discard,
    enqueue,
    failed,
    first_jobs,
    limit_queue,
    one_job,
    pause,
    preview_discard,
    priority,
    queues,
    rate,
    resume,
    retry,
)
from raftkv.tools.shell.commands.space import delete_prefix, preview_deletion, preview_quota, quota
from raftkv.tools.shell.commands.transactions import transact
from raftkv.tools.shell.commands.users import add_password, authentication, role, user
from raftkv.tools.shell.help_texts import DETAILS, Details, as_text
from raftkv.tools.shell.responses import Value
from raftkv.tools.shell.top.live import ClusterObserver
from raftkv.tools.subcommands import TOOLS, TOOLS_BY_TASK


@dataclass(frozen=True, slots=True)
class Command:
    usage: str
    does: str
    run: Callable[..., Value | Iterator[Value] | Held | ClusterObserver]
    """Called with the client, the words as bytes, and the options. If it returns an iterator, each item is a response,
    until Ctrl-C."""
    words: tuple[int, int]
    """The lowest and the highest number of words that may follow the command."""
    last_is_raw: bool = False
    """The last argument is the unchanged rest of the line, unless it begins with a quote."""
    changes: bool = False
    """The command may write. So its outcome is unknown if it is interrupted before the response."""
    options: Options = field(default_factory=dict)
    """The options that may follow the command. `run` gets them as keyword arguments."""
    runs_program: bool = False
    """A program and its arguments may follow, with or without `--`. `run` gets them as the keyword argument
    `program`."""
    example: str = ""
    """Valid words after the name, for the error if too many are given."""
    complete: Callable[..., tuple[bytes, ...]] = lambda given, **options: given
    """Called by the main thread with the words and the options, before `run`. It may ask for missing words."""
    waits_for: str = ""
    """What to show on a terminal while the command waits for another client. If the cluster has no leader, the terminal
    shows that instead."""
    preview: Callable[..., str] | None = None
    """Called like `run`, at the prompt only. It says what the command would do, and the user has to confirm that.
    An empty text needs no confirmation."""
    takes_any_word: bool = False
    """Whether a single word after the command is its argument even if the word begins with `--`. An option's full name
    is still taken as that option."""
    actions: Mapping[str, Command] = field(default_factory=dict)
    """Second word -> the command that the two words name."""

    @property
    def name(self) -> str:
        return " ".join(takewhile(lambda word: word.isalpha() and word.isupper(), self.usage.split()))

    @property
    def short_usage(self) -> str:
        """The usage without the options."""
        return self.usage.partition(" [--")[0]

    @property
    def details(self) -> Details:
        """What `HELP command` prints below the usage."""
        actions = {action.usage: action.does for action in self.actions.values()}
        details = DETAILS.get(self.name, ())
        return [actions, *details] if actions else details

    @property
    def names_key(self) -> bool:
        """Whether its first argument is a key."""
        return self.usage.split()[1:2] == ["key"]


@dataclass(frozen=True, slots=True)
class ParsedCommand:
    command: Command
    words: tuple[bytes, ...] = ()
    options: dict[str, Any] = field(default_factory=dict)


def _set(client: Client, key: bytes, value: bytes) -> str:
    client.set(key, value)
    return "OK"


# These three wrappers keep the table from resolving lazy imports that the other commands do not need.
def _doctor(client: Client, **options: Any) -> Value:
    return diagnose(client, **options)


def _export(client: Client, prefix: bytes = b"", **options: Any) -> Iterator[Value]:
    return export_keys(client, prefix, **options)


def _import(client: Client, path: bytes = b"", **options: Any) -> str:
    return import_keys(client, path, **options)


def _get_many(client: Client, *keys: bytes) -> list[bytes | None]:
    return client.get_many(keys)


def _keys(client: Client, prefix: bytes = b"") -> list[bytes]:
    # Avoid `client.keys`, which would log a hint about patterns. `note` gives a better hint.
    return client.keys_async(prefix).result()


def _amount(word: bytes, usage: str) -> int:
    if not re.fullmatch(rb"[-+]?[0-9]{1,20}", word):
        raise UsageError(f"expected {usage} [amount] with a whole number, not {shown(to_text(word))}")
    return int(word)


def _incr(client: Client, key: bytes, amount: bytes = b"1", ttl: int | None = None) -> int:
    return client.incr(key, _amount(amount, "INCR key"), ttl)


def _incr_existing(client: Client, key: bytes, amount: bytes = b"1") -> int | None:
    return client.incr_existing(key, _amount(amount, "INCRX key"))


def _expire(client: Client, key: bytes, ttl: bytes) -> bool:
    return client.expire(key, _number(ttl, "expected EXPIRE key seconds with a whole number from 1 on"))


def _transfer(client: Client, target: bytes = b"") -> str:
    id = _number(target, "expected TRANSFER [id] with a member's id from STATUS") if target else None
    return f"node {client.transfer_leadership(id)} leads"


def _number(word: bytes, expected: str) -> int:
    try:
        return number(to_text(word))
    except ValueError:
        raise UsageError(f"{expected}, not {shown(to_text(word))}") from None


_DELETE_SEVERAL: Final = "TXN DEL a AND DEL b deletes several keys, and DELPREFIX prefix all that begin with it"


def _help_line(usage: str, does: str) -> str:
    return f"{usage:21} {does}" if len(usage) <= 21 else f"{usage}\n{'':22}{does}"


def _no_action(*_: object) -> NoReturn:
    raise UsageError(f"expected {', or '.join(action.usage for action in _MEMBER_ACTIONS.values())}")


_MEMBER_ACTIONS: Final = {
    command.name.split()[1]: command
    for command in (
        Command("MEMBER LIST", "list the members of the cluster", Client.members, (0, 0)),
        Command(
            "MEMBER ADD id=address",
            "add a member; then start its node with --join",
            add_member,
            (1, 1),
            changes=True,
            example="4=10.0.0.4:2380",
            preview=preview_addition,
        ),
        Command(
            "MEMBER MOVE id=address",
            "change a member's address",
            move_member,
            (1, 1),
            changes=True,
            example="3=10.0.0.9:2380",
        ),
        Command("MEMBER REMOVE id", "remove a member", remove_member, (1, 1), changes=True, example="4"),
    )
}

COMMANDS: Final = {
    command.name: command
    for command in (
        Command(
            "SET key value",
            "set the key to this value",
            _set,
            (2, 2),
            last_is_raw=True,
            changes=True,
        ),
        Command(
            "GET key",
            "print the key's value, or (nil); --revision N reads it as of revision N",
            get,
            (1, 1),
            options={"revision": number},
        ),
        Command(
            "DEL key",
            "delete the key; print 1 if it existed",
            Client.delete,
            (1, 1),
            changes=True,
        ),
        Command(
            "DELPREFIX [prefix] [--all]",
            "delete the keys with this prefix, in batches; print their number",
            delete_prefix,
            (0, 1),
            preview=preview_deletion,
            changes=True,
            options={"all": None},
        ),
        Command(
            "SETNX key value",
            "set the key if it does not exist; print 1 if it was set",
            Client.set_if_absent,
            (2, 2),
            last_is_raw=True,
            changes=True,
        ),
        Command(
            "CAS key expected new",
            "set the key if it has the expected value; print 1 if it was set",
            Client.compare_and_set,
            (3, 3),
            changes=True,
        ),
        Command("MGET key ...", "read the values of several keys atomically", _get_many, (1, sys.maxsize)),
        Command("EXISTS key", "print 1 if the key exists, else 0", Client.exists, (1, 1)),
        Command(
            "INCR key [amount] [--ttl SECONDS]",
            "add 1, or the amount, to the key's integer value",
            _incr,
            (1, 2),
            changes=True,
            options={"ttl": number},
        ),
        Command("INCRX key [amount]", "like INCR, but only if the key exists", _incr_existing, (1, 2), changes=True),
        Command(
            "EXPIRE key seconds", "set the key's time to live; print 1 if the key exists", _expire, (2, 2), changes=True
        ),
        Command("TTL key", "print the seconds until the key expires, or (nil)", Client.ttl, (1, 1)),
        Command("KEYS [prefix]", "list the keys that begin with the prefix", _keys, (0, 1)),
        Command(
            "RANGE [start [end]] [--prefix] [--limit N] [--revision N] [--descending]",
            "list the keys from start up to end (exclusive), with their values",
            read_range,
            (0, 2),
            options={"prefix": None, "limit": number, "revision": number, "descending": None},
        ),
        Command(
            "WATCH key [end] [--prefix] [--limit N] [--revision N] [--previous]",
            "print each change of the key from now on, until Ctrl-C",
            watch,
            (1, 2),
            options={"prefix": None, "limit": number, "revision": number, "previous": None},
        ),
        Command(
            "TXN [IF condition THEN] operation [ELSE operation]",
            "run a transaction; join several operations or conditions with AND",
            transact,
            (2, sys.maxsize),
            changes=True,
        ),
        Command(
            "PUT key value [--ttl SECONDS] [--lease ID]",
            "set the key; with --ttl or --lease, it is deleted when the lease expires",
            put,
            (2, 2),
            changes=True,
            options={"ttl": number, "lease": lease_id},
        ),
        Command(
            "LEASE action",
            "manage leases, which delete their keys when they expire",
            lease,
            (0, 2),
            changes=True,
            runs_program=True,
        ),
        Command(
            "LOCK name [--ttl SECONDS] [--timeout SECONDS] [-- program ...]",
            "acquire the lock, and hold it while a program runs",
            lock,
            (1, 1),
            options={"ttl": number, "timeout": seconds},
            runs_program=True,
            waits_for="another client holds the lock",
        ),
        Command(
            "LOCKS [prefix]", "list the locks and elections, with their holders and numbers of waiters", locks, (0, 1)
        ),
        Command(
            "RELEASE name [id] --lease ID --token N",
            "force the release of a lock or job; print 1 if this holder still had it",
            release,
            (1, 2),
            changes=True,
            options={"lease": lease_id, "token": number},
        ),
        Command(
            "ELECT name [value] [--ttl SECONDS] [--timeout SECONDS] [-- program ...]",
            "campaign in an election among clients; without a value, show the winner",
            elect,
            (1, 2),
            options={"ttl": number, "timeout": seconds},
            runs_program=True,
            waits_for="another client has won the election",
        ),
        Command(
            "SCHEDULES [prefix]",
            "list the schedules, with their last runs and next due times",
            Client.schedules,
            (0, 1),
        ),
        Command("QUEUES [name]", "count the jobs in each state; with a name, also list their holders", queues, (0, 1)),
        Command(
            "JOBS name [--limit N]",
            "list the first jobs of a queue, with their states",
            first_jobs,
            (1, 1),
            options={"limit": number},
        ),
        Command("JOB name id", "show the state of one job, and its result if that was kept", one_job, (2, 2)),
        Command(
            "ENQUEUE name value [--priority N] [--delay SECONDS] [--expires SECONDS] [--id ID]",
            "add a job to a queue, and print its id",
            enqueue,
            (2, 2),
            changes=True,
            options={"priority": priority, "delay": seconds, "expires": seconds, "id": str},
        ),
        Command("PAUSE name", "give no further job of a queue to any worker", pause, (1, 1), changes=True),
        Command("RESUME name", "end the pause of a queue", resume, (1, 1), changes=True),
        Command(
            "LIMIT name [--running N] [--per-second RATE] [--none]",
            "replace the limits of a queue, which hold across all workers",
            limit_queue,
            (1, 1),
            changes=True,
            options={"running": number, "per-second": rate, "none": None},
        ),
        Command(
            "CANCEL name id [--force]",
            "delete a job that no worker holds; --force moves any job to the failed jobs",
            cancel,
            (2, 2),
            changes=True,
            options={"force": None},
        ),
        Command(
            "FAILED name [--limit N]",
            "list the failed jobs of a queue; at a terminal, with their exceptions",
            failed,
            (1, 1),
            options={"limit": number},
        ),
        Command(
            "RETRY name [id ...] [--all]",
            "requeue these failed jobs, or all of them with --all; print their number",
            retry,
            (1, sys.maxsize),
            changes=True,
            options={"all": None},
        ),
        Command(
            "DISCARD name [id ...] [--all]",
            "delete these failed jobs, or all of them with --all; print their number",
            discard,
            (1, sys.maxsize),
            changes=True,
            options={"all": None},
            preview=preview_discard,
        ),
        Command("STATUS", "show the leader and the state of each member", Client.status, (0, 0)),
        Command(
            "TOP [--once]",
            "watch the members, their logs and elections; q quits",
            ClusterObserver,
            (0, 0),
            options={"once": None},
        ),
        Command(
            "DOCTOR [--production]",
            "diagnose problems of the cluster, and suggest fixes",
            _doctor,
            (0, 0),
            options={"production": None},
        ),
        Command(
            "CLIENTS [--limit N]",
            "show the busiest clients and keys, and the clients that were denied access",
            clients,
            (0, 0),
            options={"limit": number},
        ),
        Command(
            "ALARM action",
            "list or clear the alarms that stop writes",
            alarm,
            (0, 1),
            changes=True,
        ),
        Command(
            "USAGE [prefix]",
            "show the number and size of the keys under each sub-prefix, largest first",
            Client.usage,
            (0, 1),
        ),
        Command(
            "QUOTA [prefix [size]] [--evict]",
            "limit the size of a prefix; without a size, list the quotas",
            quota,
            (0, 3),
            changes=True,
            options={"evict": None},
            preview=preview_quota,
        ),
        Command(
            "MEMBER action",
            "list and change the members",
            _no_action,
            (0, 2),
            actions=_MEMBER_ACTIONS,
        ),
        Command(
            "TRANSFER [id]",
            "transfer the leadership to this member, or by default to any follower",
            _transfer,
            (0, 1),
            changes=True,
        ),
        Command(
            "USER action",
            "manage users and their passwords",
            user,
            (0, 3),
            changes=True,
            options={"no-password": None},
            complete=add_password,
        ),
        Command(
            "ROLE action",
            "manage roles, which give users their permissions",
            role,
            (0, 5),
            changes=True,
            options={"prefix": None, "from-key": None},
        ),
        Command(
            "AUTH action",
            "enable, disable or show authentication",
            authentication,
            (0, 1),
            changes=True,
            options={"force": None},
        ),
        Command(
            "BACKUP path [--compress] [--keep N] [--metrics FILE] [--stdout]",
            "save a backup of the cluster's data to a new file",
            backups.backup,
            (0, 1),
            changes=True,
            options={"compress": None, "keep": number, "metrics": backups.metrics_file, "stdout": None},
            takes_any_word=True,
        ),
        Command(
            "EXPORT [prefix] [--revision N] [--backup FILE] [--jobs]",
            "print the keys as JSON lines, with their times to live",
            _export,
            (0, 1),
            options={"revision": number, "backup": parse_path, "jobs": None},
            takes_any_word=True,
        ),
        Command(
            "IMPORT [path] [--missing]",
            "import the output of EXPORT from a file or a pipe",
            _import,
            (0, 1),
            changes=True,
            options={"missing": None},
            takes_any_word=True,
        ),
        Command(
            "HELP [command]",
            "list all commands, or describe one in detail",
            lambda _, *name: help_on(*map(to_text, name)),
            (0, 2),
        ),
        Command("EXIT", "quit (or press Ctrl-D)", lambda _: None, (0, 0)),
    )
}

_FIRST_COMMANDS: Final = ("SET", "GET", "DEL", "KEYS", "STATUS", "HELP", "EXIT")
_ABOUT_WORDS: Final = """\
Put quotes around a word that contains spaces: SET "my key" 'my value'. In SET and SETNX, a value that does not begin
with a quote extends to the end of the line. Ctrl-C clears the line, or stops waiting for the running command."""


def help_on(name: str = "", action: str = "") -> str:
    """Describe a command, or list all (""). Raises UsageError."""
    if not name:
        first = [line for each in _FIRST_COMMANDS for line in _summary(COMMANDS[each])]
        others = [line for each in COMMANDS if each not in _FIRST_COMMANDS for line in _summary(COMMANDS[each])]
        # The list is longer than a screen, so the part for beginners comes last, where it stays visible.
        return "\n".join(
            [
                "Commands (the basic ones are at the end):",
                *others,
                "",
                "To begin:",
                *first,
                "",
                _ABOUT_WORDS,
            ]
        )
    if name.lower() in TOOLS:
        return _about_tool(name.lower())
    if (command := find(name)) is None:
        raise UsageError(f"there is no command {shown(name)}: HELP lists them all")
    command = command.actions.get(action.upper(), command)
    return f"{_help_line(command.usage, command.does)}\n\n{as_text(command.details)}".rstrip()


def _summary(command: Command) -> list[str]:
    return [_help_line(each.short_usage, each.does) for each in command.actions.values() or [command]]


def _about_tool(name: str) -> str:
    return f"run `raftkv {name}` in your shell, with no address before it (`raftkv help {name}` shows the details)"


_TASKS: Final = {
    "SET": "read and write keys",
    "LEASE": "coordinate programs",
    "QUEUES": "manage work queues",
    "STATUS": "monitor the cluster",
    "USAGE": "inspect and limit space usage",
    "MEMBER": "manage members",
    "USER": "manage users",
    "BACKUP": "back up and copy data",
    "HELP": "at the prompt",
}
"""The first command of each group in COMMANDS -> the group's heading."""


def commands_by_task() -> dict[str, list[Command]]:
    """Return the commands under the headings of the help."""
    groups: dict[str, list[Command]] = {}
    task = ""
    for name, command in COMMANDS.items():
        task = _TASKS.get(name, task)
        groups.setdefault(task, []).append(command)
    return groups


def help_by_task() -> str:
    """List all commands under headings."""
    groups = {task: [_help_line(tool.usage, tool.does) for tool in tools] for task, tools in TOOLS_BY_TASK.items()}
    for task, commands in commands_by_task().items():
        groups[task] = [line for command in commands for line in _summary(command)]
    return "\n".join(f"\n{task}:\n" + indent("\n".join(lines), "  ") for task, lines in groups.items())


# ---- from a line to a request ----------------------------------------------------------------------------------------

_OTHER_NAMES: Final = {
    **dict.fromkeys(("QUIT", "QUIT()", "EXIT()", "\\Q", ":Q", "BYE", "LOGOUT"), "EXIT"),
    **dict.fromkeys(("?", "\\?", "\\H", "HELP()"), "HELP"),
}
"""Names that other programs use for EXIT and HELP. They are accepted here too."""
_ELSEWHERE: Final = {
    **dict.fromkeys(("MSET", "STORE", "INSERT"), "SET"),
    **dict.fromkeys(("READ", "FETCH"), "GET"),
    **dict.fromkeys(("DELETE", "UNLINK", "RM", "UNSET"), "DEL"),
    **dict.fromkeys(("SCAN", "LIST", "LS"), "KEYS"),
    **dict.fromkeys(("PING", "INFO", "ENDPOINT", "HEALTH", "CLUSTER", "DBSIZE", "LEADER"), "STATUS"),
    "NODES": "MEMBER LIST",
    **dict.fromkeys(("CLIENT", "HOTKEYS"), "CLIENTS"),
    **dict.fromkeys(("SUBSCRIBE", "PSUBSCRIBE"), "WATCH"),
    **dict.fromkeys(("ACL", "USERS", "PASSWD"), "USER"),
    **dict.fromkeys(("MEMORY", "DU"), "USAGE"),
    "UNLOCK": "RELEASE",
    "INCRBY": "INCR",
    "PTTL": "TTL",
    **dict.fromkeys(("PEXPIRE", "EXPIREAT", "PEXPIREAT"), "EXPIRE"),
    **dict.fromkeys(("MULTI", "EXEC"), "TXN"),
    **dict.fromkeys(("SAVE", "BGSAVE"), "BACKUP"),
    **dict.fromkeys(("MOVE-LEADER", "FAILOVER"), "TRANSFER"),
}
"""Command of another program -> similar command here. Their arguments differ, so the client suggests the similar
command, but does not run it."""
_EXPIRY: Final = "PUT key value --ttl SECONDS sets a key that expires"
_DELETE_ALL: Final = "DELPREFIX --all deletes all keys"
_WITHOUT_COMMAND: Final = {
    **dict.fromkeys(("DECR", "DECRBY"), "INCR key -1 subtracts 1"),
    **dict.fromkeys(("SETEX", "PSETEX"), _EXPIRY),
    **dict.fromkeys(("FLUSHALL", "FLUSHDB"), _DELETE_ALL),
    "SELECT": "there is one database; begin the keys of each program with a prefix of its own",
    "SNAPSHOT": "do you mean BACKUP path? raftkv restore or raftkv recover --backup makes a new cluster from a backup",
}
"""Command of another program without a similar one here -> what to do instead."""


def find(name: str) -> Command | None:
    name = name.upper()
    if name == "MEMBERS":  # scripts that 2.0.0 installed on the machines still use this name
        return _MEMBER_ACTIONS["LIST"]
    return COMMANDS.get(_OTHER_NAMES.get(name, name))


def is_command(word: str) -> bool:
    """Whether the word is the name of a command, here or in another program."""
    return find(word) is not None or word.lower() in TOOLS or word.upper() in {**_ELSEWHERE, **_WITHOUT_COMMAND}


def _is_comment(line: str) -> bool:
    return line.lstrip(words.BLANKS).startswith("#")


def can_begin(line: str) -> bool:
    """Whether the line is blank, is a comment, or begins with the name of a command."""
    name = line.strip(words.BLANKS).split(maxsplit=1)[:1]
    return not line.strip(words.BLANKS) or _is_comment(line) or (name != [] and find(name[0]) is not None)


def parse(line: str) -> ParsedCommand | None:
    """Parse a line. Returns None if it is blank or a comment. Raises UsageError."""
    if _is_comment(line):
        return None
    try:
        name, rest = words.first_word(line.removesuffix("\r"))
        if name is None:
            return None
        command = find(name)
        if command is None:
            raise UsageError(unknown(name))
        given = _split_raw(rest) if command.last_is_raw else words.split(rest)
        if command.actions:
            action = command.actions.get(given[0].upper()) if given else None
            if action is None:
                _no_action()
            command, given = action, given[1:]
        after = list[str]()
        options = dict[str, Any]()
        low, high = command.words
        if command.runs_program:
            own, program = split_program(given, command.options, high)
            given = [*own]
            options["program"] = tuple(map(to_bytes, program))
        is_argument = command.takes_any_word and len(given) == 1 and given[0][2:].split("=")[0] not in command.options
        if command.options and len(given) > low and not is_argument:
            given, after, taken = take_options(given, command.options)
            options |= taken
            if any(word.startswith("--") for word in given):
                high = 0  # an unknown option: the check of `high` below refuses the line
    except UsageError:
        raise
    except ValueError as error:
        raise UsageError(str(error)) from None
    if len(given) + len(after) < low:
        raise UsageError(f"expected {command.usage}" + (', and "" for an empty value' if command.last_is_raw else ""))
    given += after
    if len(given) > high:
        quotes = ", and quotes around a word with blanks in it" if high else ""
        raise UsageError(f"expected {command.usage}{advice(command, given) or quotes}")
    return ParsedCommand(command, tuple(map(to_bytes, given)), options)


def advice(command: Command, given: Sequence[str]) -> str:
    """Return what to add to the error if a command does not take all the given words. Often it is empty."""
    if command.name == "GET" and "--prefix" in given:
        return "; KEYS prefix lists the keys that begin with the prefix"
    if command.last_is_raw and _OPTIONS_OF_SET.search(" ".join(given)):
        return f"; {_NO_OPTIONS}"
    if command.name == "EXPORT" and any(word.startswith(">") for word in given):
        return f"; to write a file, run this in your shell: {program_name()} ADDRESS EXPORT ... > FILE"
    if command.name == "ALARM" and any(word.upper() in ("NOSPACE", "CORRUPT") for word in given):
        return "; leave out the alarm's name: LIST and DISARM apply to all alarms"
    if command.name == "DEL":
        has_option = any(word.startswith("--") for word in given)
        return ("" if has_option else ", and quotes around a key with blanks in it") + f"; {_DELETE_SEVERAL}"
    # Prefer the example to the hint about addresses below: an address after MEMBER ADD is the new member's, not one to
    # connect to.
    if command.example:
        return f", as in {command.name} {command.example}"
    for word in filter(LIKE_AN_ADDRESS.fullmatch, given):
        if not command.names_key or "." in word or word.startswith("localhost:"):  # a key such as user:1 is no address
            return f"; the address goes before the command: {program_name()} {word} {command.short_usage}"
    return ""


_VALUE_IN_BRACKETS: Final = re.compile(r"""\s*SET(NX)?\s+("[^"]*"|'[^']*'|\S+)\s+[\[{]""", re.IGNORECASE)
_STRING: Final = re.compile(r'"(\\.|[^"\\])*"')


def pasted(text: str) -> Iterator[str]:
    """Split pasted text into commands, one for each line. But a value such as JSON may have several lines, up to its
    closing bracket."""
    lines = text.split("\n")
    start = 0
    while start < len(lines):
        end = start + 1
        if _VALUE_IN_BRACKETS.match(lines[start]):
            opened = accumulate(_opened_brackets(lines[number]) for number in range(start, len(lines)))
            end = next((i for i, still_open in enumerate(opened, end) if still_open <= 0), end)
        yield "\n".join(lines[start:end])
        start = end


def _opened_brackets(line: str) -> int:
    line = _STRING.sub("", line)
    return sum(map(line.count, "[{")) - sum(map(line.count, "]}"))


def _split_raw(text: str) -> list[str]:
    """Split the text into its first word and the rest. A rest that begins with a quote is split into words, too."""
    word, rest = words.first_word(text)
    value = rest.lstrip(words.BLANKS)
    if word is None:
        return []
    if value.startswith(words.QUOTES):
        return [word, *words.split(value)]
    return [word, value] if value else [word]


def unknown(name: str, may_be_address: bool = False) -> str:
    """Return the error text for an unknown command, with a hint: a similar command, what to do instead, or HELP."""
    if name.lower() in TOOLS:
        return _about_tool(name.lower())
    upper = name[:100].upper()  # truncate, since `get_close_matches` needs 40 bytes for each character
    usages = {each: command.short_usage for each, command in COMMANDS.items()}
    usages |= {each.name: each.short_usage for each in _MEMBER_ACTIONS.values()}
    usages |= {each.upper(): f"raftkv {tool.usage}" for each, tool in TOOLS.items()}
    alike = _ELSEWHERE.get(upper) or next(iter(get_close_matches(upper, usages, n=1, cutoff=0.65)), None)
    otherwise = "HELP lists the commands" + ("; an address has the form <host>:<port>" if may_be_address else "")
    hint = _WITHOUT_COMMAND.get(upper, f"do you mean {usages[alike]}?" if alike else otherwise)
    return f"unknown command {shown(name)}: {hint}"


_OPTIONS_OF_SET: Final = re.compile(r"\s((?i:EX|PX|EXAT|PXAT)\s+[0-9]+|KEEPTTL|NX|XX|--(ttl|lease)[\s=]\s*\w+)\s*$")
_NO_OPTIONS: Final = "SET has no options, but PUT has --ttl SECONDS"


def _has_uuid(request: ParsedCommand) -> bool:
    """Whether an id after the queue's name has the form of Celery's task ids."""
    return any(re.fullmatch(rb"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", word) for word in request.words[1:])


def note(line: str, request: ParsedCommand, value: Value) -> str:
    """Return an explanation if a user may not expect the response to this line. Nearly always it is empty."""
    name = request.command.name
    first = to_text(request.words[0]) if request.words else ""
    if name == "KEYS" and value == [] and (pattern := re.search(r"[*?\[]", first)):
        prefix = first[: pattern.start()]
        instead = f"KEYS {prefix}" if prefix else "KEYS alone"
        return f"KEYS takes the beginning of the keys, not a pattern: {instead} lists {'them' if prefix else 'all'}"
    if name == "DEL" and not value and re.search(r"[*?\[]", first):
        return f"DEL takes one key, not a pattern: {_DELETE_SEVERAL}"
    if name == "DELPREFIX" and not value and "*" in first:
        return f"DELPREFIX takes the beginning of the keys, not a pattern: no key begins with {shown(first)}"
    if name == "QUOTA" and value == "OK" and "*" in first:
        return f"QUOTA takes the beginning of the keys, not a pattern: these have to begin with {shown(first)}"
    if name in ("SET", "SETNX") and _OPTIONS_OF_SET.search(line):
        return f"the value is {shown(to_text(request.words[1]))}: {_NO_OPTIONS}"
    if request.command.last_is_raw and re.search(r"""[^'"\s][ \t]+\r?$""", line) and request.words[1][-1:].isspace():
        return f"the value of {shown(first)} ends in a blank, since it is the rest of the line as it stands"
    if name == "GET" and value is None and first == "LEADER":
        return "there is no key LEADER; STATUS shows which member leads"
    if name == "GET" and value is None and first.endswith(";"):
        return f"the key that was looked for is {shown(first)}, with the semicolon"
    if name == "MGET" and first.startswith("--") and isinstance(value, list) and value[0] is None:
        return f"{shown(first.partition('=')[0])} was read as a key: put options before MGET, or after its keys"
    if name == "CANCEL" and not value and b"--force" in request.words:
        return "--force was read as a name: CANCEL needs both the queue's name and the job's id"
    if name == "CANCEL" and not value and b"--all" in request.words:
        return "--all was read as an id: to empty a queue, use the library's Queue.clear, or `celery purge`"
    if name == "RELEASE" and not value and len(request.words) == 1:
        return f"{shown(first)} was read as a lock: to release a job, give its id after the queue's name"
    if name in ("JOB", "CANCEL", "RETRY", "DISCARD") and not value and _has_uuid(request):
        return "found no such job; if that is a Celery task's id, FAILED or QUEUES name shows the id of its job"
    if name == "CANCEL" and not value and not request.options:
        return "no job with this id is waiting: CANCEL --force also stops one that a worker holds"
    if name == "RETRY" and not value:
        return "nothing was requeued: there is no such failed job, or a job with the same id is already in the queue"
    if name == "DISCARD" and not value:
        return "nothing was deleted: there is no such failed job; CANCEL deletes a job that is waiting"
    if name == "FAILED" and isinstance(value, list) and len(value) == FAILED_SHOWN and not request.options:
        return f"FAILED shows at most {FAILED_SHOWN} jobs, unless --limit N is given"
    if name == "STATUS" and isinstance(value, list):
        rows = [row for row in value if isinstance(row, NodeStatus) and row.role == "unreachable"]
        errors = dict.fromkeys(row.error for row in rows if not row.awaits_users)
        return f"unreachable: {', '.join(errors)}" if errors else ""
    return ""
