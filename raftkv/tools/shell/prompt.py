"""The prompt of the interactive client, with history and completion.

Tab completes keys and members that were typed before or were in a response. It never asks the cluster, which could take
longer than typing. Words that need quotes are not offered. Import this module only when there is a prompt:
prompt_toolkit takes long to import.
"""

import os
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from prompt_toolkit import PromptSession
from prompt_toolkit.auto_suggest import AutoSuggestFromHistory
from prompt_toolkit.completion import CompleteEvent, Completer, Completion
from prompt_toolkit.document import Document
from prompt_toolkit.history import FileHistory, History, InMemoryHistory
from prompt_toolkit.shortcuts import CompleteStyle

from raftkv.client.client import ClusterMember, NodeStatus
from raftkv.client.keys.entries import Entry
from raftkv.tools.console.state_folder import state_folder
from raftkv.tools.console.words import needs_quotes, to_text
from raftkv.tools.shell.command_table import COMMANDS, ParsedCommand, find
from raftkv.tools.shell.commands.users import has_password
from raftkv.tools.shell.help_texts import action_names
from raftkv.tools.shell.responses import Value

_IN_TXN: Final = ("IF", "THEN", "ELSE", "AND", "EXISTS", "ABSENT", "REVISION", "SET", "DEL", "GET")
MAX_KEYS: Final = 10_000
"""How many keys are remembered; the oldest are forgotten first."""


class CompletionWords(Completer):
    """The keys and members that completion offers, from earlier commands and responses."""

    def __init__(self) -> None:
        self._keys: dict[str, None] = {}
        """The remembered keys, the most recently seen one last."""
        self._members: dict[int, str] = {}
        """Id -> address of each member, from the last response that listed them, and from each change since."""
        self._addresses: dict[int, str] = {}
        """Like `_members`, but including all former members, since they may be added again."""

    def learn(self, request: ParsedCommand, value: Value) -> None:
        """Remember the keys and members in a command and in its response (None if the command failed)."""
        if request.command.names_key:
            self._remember_keys([request.words[0]])
        elif isinstance(value, list):
            if request.command.name in ("KEYS", "RANGE"):  # LEASE, USER and ROLE list other names
                keys = (row.key if isinstance(row, Entry) else row for row in value[:MAX_KEYS])
                self._remember_keys([key for key in keys if isinstance(key, bytes)])
            self.remember_members(row for row in value if isinstance(row, NodeStatus | ClusterMember))
        elif value is not None and request.command.name in ("MEMBER ADD", "MEMBER MOVE", "MEMBER REMOVE"):
            id, _, address = to_text(request.words[0]).partition("=")
            self._members.pop(int(id), None)
            if address:
                self._members[int(id)] = self._addresses[int(id)] = address

    def remember_members(self, rows: Iterable[NodeStatus | ClusterMember]) -> None:
        """Remember the members that a response lists."""
        members = {row.id: row.address for row in rows if row.id}
        self._members = members or self._members
        self._addresses |= members

    def _remember_keys(self, keys: Iterable[bytes]) -> None:
        for key in map(to_text, keys):
            self._keys.pop(key, None)
            self._keys[key] = None
        for oldest in list(self._keys)[:-MAX_KEYS]:
            del self._keys[oldest]

    def get_completions(self, document: Document, event: CompleteEvent) -> Iterable[Completion]:
        typed, words = self.completions(document.text_before_cursor)
        if len(words) == 1 and _takes_more(words[0]):
            words = [f"{words[0]} "]
        return (Completion(word, start_position=-len(typed)) for word in words)

    def completions(self, text: str) -> tuple[str, list[str]]:
        """Return the unfinished word at the end of the text, and its possible completions."""
        before, _, typed = text.lstrip().rpartition(" ")
        return typed, [word for word in self._words_after(before.upper().split(), typed) if _is_plain(word)]

    def _words_after(self, before: list[str], typed: str) -> list[str]:
        """The words that begin with `typed` and may follow `before`, which is in upper case."""
        if not before:
            return [name for name in COMMANDS if name.startswith(typed.upper())]
        command = find(before[0])
        if command is None:
            return []
        given = before[1:]
        if given and given[0] in command.actions:
            command, given = command.actions[given[0]], given[1:]
        usage = command.short_usage.removeprefix(command.name).split()
        if typed.startswith("--"):
            return [f"--{name}" for name in command.options if f"--{name}".startswith(typed)]
        if command.name == "TXN":
            return [word for word in _IN_TXN if typed and word.startswith(typed.upper())] + self._keys_from(typed)
        match usage[len(given)].strip("[]") if len(usage) > len(given) else "":
            case "key" | "prefix" | "start" | "end":
                return self._keys_from(typed)
            case "action":
                return [name for name in action_names(command.name, command.details) if name.startswith(typed.upper())]
            case "id" if usage[0] != "name":  # after a queue's name, it is the id of a job
                words: Iterable[str] = map(str, sorted(self._members))
            case "id=address":
                words = (f"{id}={address}" for id, address in sorted(self._addresses.items()))
            case "command":
                return self._words_after([], typed)
            case _:
                words = ()
        return [word for word in words if word.startswith(typed)]

    def _keys_from(self, typed: str) -> list[str]:
        return sorted(key for key in self._keys if key.startswith(typed))


def _is_plain(word: str) -> bool:
    return word.isprintable() and not needs_quotes(word)


class _History(FileHistory):
    """Writes no line with a password to the file. Ignores errors when the file can't be read or written."""

    def load_history_strings(self) -> Iterable[str]:
        with suppress(OSError):
            yield from super().load_history_strings()

    def store_string(self, string: str) -> None:
        if not has_password(string):
            with suppress(OSError, UnicodeEncodeError):
                super().store_string(string)


def make_prompt(known: CompletionWords) -> PromptSession[str]:
    """A prompt with history and completion."""
    return PromptSession(
        history=_history(),
        completer=known,
        complete_while_typing=False,
        # Other styles open a menu: a user who presses Enter to choose from it might run the unfinished line.
        complete_style=CompleteStyle.READLINE_LIKE,
        auto_suggest=AutoSuggestFromHistory(),
    )


def _takes_more(word: str) -> bool:
    """Whether more words may follow this one."""
    command = find(word) if word.isupper() else None
    return word in _IN_TXN or word.startswith("--") or (command is not None and command.words[1] > 0)


def _history() -> History:
    """Return the prompt's history, which is kept in a file, or in memory if the file can't be created.

    Only its owner may read the file, since it contains values.
    """
    try:
        path = state_folder() / "history"
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        os.close(os.open(path, os.O_RDWR | os.O_CREAT, 0o600))
    except OSError, RuntimeError:
        return InMemoryHistory()
    return _History(str(path))
