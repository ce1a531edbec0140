"""The generated code beside a program's own messages, and under the name `generated`."""

import io
import os
import pickle
import re
import subprocess
import sys
from pathlib import Path

import pytest
from google.protobuf import any_pb2, json_format
from google.protobuf.message import Message

from raftkv.wire import raft_pb2
from raftkv.wire.pool import use_default_pool
from tests.support.long_tests import slow_test

ROOT = Path(__file__).parent.parent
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


class AsInRelease140:
    def __reduce__(self):
        return Message.__reduce__(raft_pb2.QueuesResponse.Queue(waiting=7))


OLD_PICKLE = pickle.dumps(AsInRelease140())
"""`QueuesResponse.Queue(waiting=7)`, as protobuf pickles a message of the default pool."""


def example_with(name):
    examples = re.findall(r"```python\n(.*?)```", (ROOT / "CHANGELOG.md").read_text(), re.S)
    return next(example for example in examples if name in example)


@slow_test
@pytest.mark.parametrize("implementation", ["upb", "python"])
def test_program_may_ask_for_the_default_pool(implementation):
    code = f"""{example_with("use_default_pool")}{LIBRARY}
import pickle
from google.protobuf import any_pb2, json_format, symbol_database
packed = any_pb2.Any()
packed.Pack(raft_pb2.LogEntry(term=7))
print(json_format.MessageToDict(packed)["term"], symbol_database.Default().GetSymbol("LogEntry") is raft_pb2.LogEntry)
print(pickle.loads({OLD_PICKLE!r}) == raft_pb2.QueuesResponse.Queue(waiting=7))
"""
    assert output(code, PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION=implementation).split() == ["7", "True", "True"]


def test_default_pool_is_refused_after_the_import():
    with pytest.raises(RuntimeError, match="already imported"):
        use_default_pool()


def test_workarounds_of_the_upgrade_notes_need_no_default_pool():
    packed = any_pb2.Any()
    packed.Pack(raft_pb2.LogEntry(term=7))
    assert json_format.MessageToDict(packed, descriptor_pool=raft_pb2.DESCRIPTOR.pool)["term"] == "7"
    exec(example_with("Unpickler"), names := {})
    assert names["OldUnpickler"](io.BytesIO(OLD_PICKLE)).load() == raft_pb2.QueuesResponse.Queue(waiting=7)
