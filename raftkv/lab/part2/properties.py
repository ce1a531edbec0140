"""Knows the clients' writes and the right state at each committed index, and compares the nodes with them."""

from typing import Final

from raftkv.lab import properties as first
from raftkv.lab.interface import Entry
from raftkv.lab.notation import show_value
from raftkv.lab.part2.interface import Command, Server, Snapshot
from raftkv.lab.properties import State, Violation

_KEYS: Final = "xxxy"
"""The keys of successive writes. Most writes share a key, so that a result depends on the writes before it."""


class Properties(first.Properties):
    def __init__(self, states: dict[int, State]) -> None:
        super().__init__(states)
        self.commands: list[Command] = []
        self.latest: dict[int, Command] = {}
        """The last write of each client. Nobody waits for a response to an earlier one."""
        self.responded: set[Command] = set()
        self.loaded: dict[int, int] = {}
        """For each node, the index of the snapshot that it has loaded last, or 0."""
        self.log = [Entry(0)]
        """The committed entries."""
        self._data: list[dict[str, tuple[str, int]]] = [{}]
        """The state machine at each index of `log`."""
        self._results: dict[Command, int] = {}

    def next_command(self) -> Command:
        """Return the next write. It comes from a client that has its response, or else from a new client."""
        idle = next((each for each in self.latest.values() if each in self.responded), None)
        client, sequence = (idle.client, idle.sequence + 1) if idle else (len(self.latest) + 1, 1)
        count = len(self.commands)
        return Command(client, sequence, _KEYS[count % len(_KEYS)], f"w{count + 1}")

    def begin_command(self) -> Command:
        command = self.next_command()
        self.commands.append(command)
        self.latest[command.client] = command
        self.writes[command.value] = 0
        return command

    def _record_commit(self, id: int, index: int, entry: Entry) -> None:
        data = self._data[-1]
        command: object = entry.command
        if isinstance(command, Command):
            self._check_is_known(id, command)
            if command not in self._results:
                _, version = data.get(command.key, ("", 0))
                data = data | {command.key: (command.value, version + 1)}
                self._results[command] = version + 1
                self.writes[command.value] = index
        self.log.append(entry)
        self._data.append(data)

    def _check_is_known(self, id: int, command: Command) -> None:
        if command not in self.commands:
            raise Violation("Python", f"S{id} uses {command!r}, which on_write has never got.")

    def whole_log(self, id: int, offset: int, log: list[Entry]) -> list[Entry]:
        """Return a compacted log with its discarded entries put back, so that the first part's checks apply to it."""
        if not 0 <= offset < len(self.log):
            raise Violation("Log offset", f"S{id} has the log_offset {offset}, but no such entry has been applied.")
        if log[0].term != self.log[offset].term:
            text = f"entry {offset} has term {self.log[offset].term}, and log[0] has term {log[0].term}"
            raise Violation("Log offset", f"S{id} has the log_offset {offset}, but {text}.")
        return self.log[: offset + 1] + log[1:]

    def check_snapshot(self, id: int, snapshot: Snapshot) -> None:
        index, term, _ = snapshot
        if not (0 <= index < len(self.log) and self.log[index].term == term):
            text = f"S{id} has a snapshot up to {index}:{term}, but no entry of term {term} is committed at that index."
            raise Violation("Snapshots", text)

    def check_data(self, node: Server, has_just_applied: bool) -> None:
        """Check that a node's state machine is the result of the entries that it claims to have applied."""
        id = node.id
        index = node.last_applied
        if index < node.log_offset:
            text = f"S{id} has discarded the entries up to {node.log_offset}, but its last_applied is {index}."
            raise Violation("Snapshots", text)
        if node.data == self._data[index]:
            return
        text = f"After entry {index}, the data of S{id} is {show_value(node.data)}, and not {self._data[index]}."
        if not has_just_applied:
            raise Violation("Snapshots" if node.snapshot.index else "State machine", text)
        command: object = self.log[index].command
        if isinstance(command, Command) and self.writes[command.value] < index:
            again = f"S{id} applies the write {command} a second time"
            if self.writes[command.value] <= self.loaded[id]:
                raise Violation("Sessions in snapshots", f"{again}, after loading a snapshot that covers it. {text}")
            raise Violation("Sessions", f"{again}. {text}")
        raise Violation("State machine", text)

    def check_response(self, id: int, command: Command, result: object) -> None:
        self._check_is_known(id, command)
        if self.latest[command.client] != command:
            return
        text = f"S{id} responds to {command} of client {command.client} with {show_value(result)}"
        if command not in self._results:
            raise Violation("Responses", f"{text}, but that write is not committed.")
        if result != self._results[command]:
            raise Violation("Responses", f"{text}, but the result of that write is {self._results[command]}.")
        self.responded.add(command)
