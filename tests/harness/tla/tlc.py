"""Starts TLC on recorded runs, and reads how far it could replay each."""

import hashlib
import json
import re
import shutil
import subprocess
import tempfile
import zipfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.harness.tla.runs import Recording

JAR_SOURCE = "version 1.8.0 at https://github.com/tlaplus/tlaplus/releases"
SPECIFICATION_SOURCE = "commit 6ecbdbc of https://github.com/ongardie/raft.tla"
SPECIFICATION_SHA256 = "2cf54dbedc5d81f3b108596a24644279a3bbc94cc0980108ee51590c7461cc3b"

_CONFIGURATION = """
SPECIFICATION TraceSpec
VIEW View
PROPERTY Refines
INVARIANT ElectionSafety
POSTCONDITION Report
CHECK_DEADLOCK FALSE
CONSTANTS
    Server = {servers}
    Value = {values}
    Nil = 0
    Follower = "follower"
    Candidate = "candidate"
    Leader = "leader"
    RequestVoteRequest = "vote request"
    RequestVoteResponse = "vote response"
    AppendEntriesRequest = "append request"
    AppendEntriesResponse = "append response"
"""


class TlcError(Exception):
    """TLC has given no verdict. This never counts as a rejection."""


@dataclass(frozen=True)
class Tlc:
    jar: Path
    specification: Path

    def check_files(self) -> None:
        """Raise TlcError unless Java, TLC and the unchanged raft.tla are there."""
        try:
            with zipfile.ZipFile(self.jar) as jar:
                jar.getinfo("tla2sany/StandardModules/Json.tla")
        except (OSError, zipfile.BadZipFile, KeyError) as error:
            raise TlcError(f"{self.jar} is not a tla2tools.jar with the module Json: get {JAR_SOURCE}") from error
        try:
            text = self.specification.read_bytes().replace(b"\r\n", b"\n")
        except OSError as error:
            raise TlcError(f"{self.specification}: {error.strerror}: get {SPECIFICATION_SOURCE}") from error
        if hashlib.sha256(text).hexdigest() != SPECIFICATION_SHA256:
            raise TlcError(f"{self.specification} is not the expected raft.tla: get {SPECIFICATION_SOURCE}")
        if shutil.which("java") is None:
            raise TlcError("TLC needs Java 11 or later: put java on the PATH")

    def replay(self, recordings: Sequence[Recording]) -> list[int]:
        """Return how many events of each run TLC could replay. The runs must have the same number of members."""
        with tempfile.TemporaryDirectory(prefix="raftkv-tla-") as name:
            folder = Path(name)
            self._write_model(folder, recordings)
            # TLC reads this file in the user's home. Without it, TLC may look up a host and send usage statistics.
            (folder / ".tlaplus").mkdir()
            (folder / ".tlaplus/esc.txt").write_text("NO_STATISTICS\n")
            java = ["java", f"-Duser.home={folder}", f"-Djava.io.tmpdir={folder}", "-Xss64m", "-XX:+UseSerialGC"]
            # This queue keeps the states in memory. The default one writes them to disk.
            java += ["-Dtlc2.tool.queue.IStateQueue=StateDeque", "-cp", str(self.jar.resolve())]
            # Trace.tla's registers need a single worker.
            tlc = ["tlc2.TLC", "-workers", "1", "-checkpoint", "0", "-noGenerateSpecTE", "Trace.tla"]
            done = subprocess.run([*java, *tlc], cwd=folder, capture_output=True, text=True, errors="replace")
        output = done.stdout + done.stderr
        replayed = [int(count) for count in re.findall(r'^<<"REPLAYED", \d+, (\d+)>>$', output, re.MULTILINE)]
        if done.returncode != 0 or len(replayed) != len(recordings):
            lines = output[max(output.find("Error"), 0) :].splitlines()
            raise TlcError("\n".join([f"TLC ended with status {done.returncode} and no verdict:", *lines[:30]]))
        return replayed

    def _write_model(self, folder: Path, recordings: Sequence[Recording]) -> None:
        [size] = {recording.size for recording in recordings}
        traces = [recording.events for recording in recordings]
        values = {1} | {event["value"] for trace in traces for event in trace if event["kind"] == "append"}
        shutil.copyfile(self.specification, folder / "raft.tla")
        shutil.copyfile(Path(__file__).with_name("Trace.tla"), folder / "Trace.tla")
        (folder / "Trace.cfg").write_text(_CONFIGURATION.format(servers=set(range(1, size + 1)), values=values))
        (folder / "traces.json").write_text(json.dumps(traces))
