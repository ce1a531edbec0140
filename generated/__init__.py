"""Another name for raftkv/wire, the code that is generated from raft.proto: `from generated import raft_pb2`.

This is not a symbolic link, because Git for Windows checks links out as text files.
"""

from pathlib import Path

__path__ = [str(Path(__file__).resolve().parents[1] / "raftkv" / "wire")]
