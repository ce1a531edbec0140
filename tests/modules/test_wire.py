"""The generated code beside a program's own messages, and under the name `generated`."""

import os
import pickle
import subprocess
import sys
from pathlib import Path

import pytest

from raftkv.wire import raft_pb2
from tests.support.long_tests import slow_test

ROOT = Path(__file__).parents[2]
OWN_MESSAGES = """
from google.protobuf import descriptor_pb2, descriptor_pool
from google.protobuf.internal import builder
file = descriptor_pb2.FileDescriptorProto(name="shop.proto", message_type=[{"name": "LogEntry"}, {"name": "Read"}])
added = descriptor_pool.Default().AddSerializedFile(file.SerializeToString())
builder.BuildTopDescriptorsAndMessages(added, "shop_pb2", vars())
"""
LIBRARY = "from raftkv.wire import raft_pb2\n"


def output(code, directory=ROOT, **environment):
    command = [sys.executable, "-c", code]
    return subprocess.check_output(command, cwd=directory, env=os.environ | environment, text=True).strip()


@pytest.mark.parametrize("implementation", ["upb", "python"])
@pytest.mark.parametrize("imports", [OWN_MESSAGES + LIBRARY, LIBRARY + OWN_MESSAGES], ids=["before", "after"])
def test_program_may_have_messages_with_the_names_of_ours(imports, implementation):
    code = imports + "print(LogEntry.DESCRIPTOR.file.name, raft_pb2.LogEntry(term=7).SerializeToString().hex())"
    assert output(code, PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION=implementation) == "shop.proto 0807"


@slow_test
def test_generated_has_the_same_classes_as_the_package():
    assert output(LIBRARY + "from generated.raft_pb2 import LogEntry; print(LogEntry is raft_pb2.LogEntry)") == "True"


@slow_test
def test_generated_messages_load_without_the_package():
    code = "import sys; sys.modules['raftkv'] = None; import raft_pb2; print(raft_pb2.LogEntry(term=7))"
    assert output(code, ROOT / "generated") == "term: 7"


@slow_test
@pytest.mark.parametrize(
    ("prefix", "directory"), [("generated.", ROOT), ("", ROOT / "generated")], ids=["in", "on path"]
)
def test_generated_has_the_stub(prefix, directory):
    code = f"from {prefix}raft_pb2_grpc import RaftNodeStub; print(RaftNodeStub.__name__)"
    assert output(code, directory) == "RaftNodeStub"


def test_every_message_can_be_pickled():
    for name, descriptor in raft_pb2.DESCRIPTOR.message_types_by_name.items():
        outer = getattr(raft_pb2, name)
        for each in outer, *(getattr(outer, nested.name) for nested in descriptor.nested_types):
            assert type(pickle.loads(pickle.dumps(each()))) is each
    assert pickle.loads(pickle.dumps(raft_pb2.LogEntry(term=7))).term == 7
