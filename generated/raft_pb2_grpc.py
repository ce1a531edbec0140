"""Runs raftkv/wire/raft_pb2_grpc.py as this module, for programs that have this folder on `sys.path`."""

from pathlib import Path as _Path

_source = _Path(__file__).resolve().parents[1] / "raftkv" / "wire" / "raft_pb2_grpc.py"
exec(compile(_source.read_bytes(), _source, "exec"))
