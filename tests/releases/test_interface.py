"""Everything that the last release's manual shows is still there, and so is its protocol.

`interface.json` has `names`, the library's public names with their parameters (name, kind, whether it has a
default), and `words`: flags, commands, settings, RPCs, fields and metrics.
"""

import dataclasses
import inspect
import json
import re
import sys
import urllib.request
from contextlib import suppress
from functools import cache
from pathlib import Path

import pytest

import raftkv
import raftkv.testing
from raftkv.server.config import NodeConfig
from raftkv.wire import raft_pb2 as wire
from tests.support.certificates import Authority
from tests.support.long_tests import quick_test
from tests.support.processes import ROOT, Cluster, run, wait_until
from tests.support.settings import STEADY

INTERFACE = json.loads(Path(__file__).with_name("interface.json").read_text())
WORDS = INTERFACE["words"]
KINDS = ("command", "field", "metric", "rpc", "setting")
Parameter = inspect.Parameter


def released(kind):
    words = {word.partition(" ")[2] for word in WORDS if word.startswith(f"{kind} ")}
    assert words
    return words


def find(name):
    """The object with this dotted name, or None for a field of a dataclass. AttributeError if there is none."""
    found = raftkv
    for part in name.split(".")[1:]:
        found = None if part in getattr(found, "__dataclass_fields__", ()) else getattr(found, part)
    return found


def broken_calls(old, function):
    """How a call that the parameters `old` allowed could fail now."""
    new = [each for each in inspect.signature(function).parameters.values() if each.name != "self"]
    by_name = {"**" if each.kind is Parameter.VAR_KEYWORD else each.name: each for each in new}
    for place, (name, kind, has_default) in enumerate(old):
        now = by_name.pop("**" if kind == "VAR_KEYWORD" else name, None)  # no call can depend on the name of **kwargs
        if now is None:
            yield f"{name} is gone"
        elif now.kind.name != kind and (kind, now.kind) != ("KEYWORD_ONLY", Parameter.POSITIONAL_OR_KEYWORD):
            yield f"{name} is {now.kind.description} now"
        elif kind != "KEYWORD_ONLY" and new.index(now) != place:
            yield f"{name} has moved"
        elif has_default and now.default is Parameter.empty:
            yield f"{name} has lost its default"
    for name, added in by_name.items():
        if added.default is Parameter.empty and added.kind not in (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD):
            yield f"{name} is new and required"


@quick_test
def test_library_has_all_names_and_accepts_all_calls():
    broken = {}
    for name, parameters in INTERFACE["names"].items():
        try:
            found = find(name)
        except AttributeError:
            broken[name] = ["it is gone"]
            continue
        if parameters is not None and (reasons := [*broken_calls(parameters, found)]):
            broken[name] = reasons
    assert broken == {}


@pytest.mark.parametrize(
    "function", [lambda a: 0, lambda a, b: 0, lambda a, *, b=0: 0, lambda a, c=0, b=0: 0, lambda a, b=0, *, c: 0]
)
def test_incompatible_signature_is_noticed(function):
    assert [*broken_calls([["a", "POSITIONAL_OR_KEYWORD", False], ["b", "POSITIONAL_OR_KEYWORD", True]], function)]


def test_programs_have_all_flags():
    @cache
    def flags_of(program):
        first, *rest = program.split()
        finished = run([sys.executable, first if first == "-m" else str(ROOT / first), *rest, "--help"], ROOT, 120)
        assert finished.status == 0, finished.stderr
        return re.findall(r"--[\w-]+", finished.stdout)

    flags = [word.rpartition(" ") for word in WORDS if word.split()[0] not in KINDS]
    assert flags
    assert [(program, flag) for program, _, flag in flags if flag not in flags_of(program)] == []


def test_client_has_all_commands():
    listed = run([sys.executable, str(ROOT / "client.py"), "-c", "HELP"], ROOT, 120).stdout
    assert released("command") - set(re.findall(r"^\w+", listed, re.MULTILINE)) == set()


@quick_test
def test_node_has_all_settings():
    assert released("setting") - {field.name.upper() for field in dataclasses.fields(NodeConfig)} == set()


@quick_test
def test_wire_has_all_rpcs_and_fields():
    messages = wire.DESCRIPTOR.message_types_by_name
    fields = {f"{name}.{field.name}={field.number}" for name in messages for field in messages[name].fields}
    assert released("field") - fields == set()
    assert released("rpc") - set(wire.DESCRIPTOR.services_by_name["RaftNode"].methods_by_name) == set()


@pytest.mark.builtin_transport  # HTTP on the node's port
def test_leader_has_all_metrics(tmp_path):
    def missing(address):
        with urllib.request.urlopen(f"http://{address}/metrics", timeout=60) as response:
            return released("metric") - set(re.findall(r"^# TYPE (\w+)", response.read().decode(), re.MULTILINE))

    authority = Authority(tmp_path)
    files = authority.issue("node")
    settings = {**STEADY, "TLS_CERT": files.cert, "TLS_KEY": files.key, "TLS_CA": authority.ca, "PLAIN": "on"}
    with Cluster(tmp_path / "cluster", 2, settings, is_forked=True) as cluster:
        cluster.start()
        with suppress(AssertionError):  # the next assertion names the metrics
            wait_until(lambda: not missing(cluster.leader().address), "the node has read its files in the background")
        assert missing(cluster.leader().address) == set()
