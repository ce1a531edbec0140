"""Programs that still use the client library when their process ends. `write` is the method that they write with."""

import subprocess
import sys

from tests.support.fake_cluster import FakeCluster
from tests.support.processes import ROOT


def run(cluster: FakeCluster, program: str) -> subprocess.CompletedProcess[str]:
    """Run the program in a process of its own, which must end by itself and print nothing on stderr."""
    command = [sys.executable, "-c", program, *cluster.addresses]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=30)
    assert (done.returncode, done.stderr) == (0, "")
    return done


def calls_in_finalizer(write: str, calls: str) -> str:
    """A global object makes these calls when the interpreter deletes it, and prints the errors."""
    return f"""
import sys
from raftkv import Client, NotApplied

class Store:
    def __init__(self):
        self.client = Client(sys.argv[1:])
        self.client.{write}("key", "")

    def __del__(self):
        for call in ({calls}):
            try:
                call()
            except NotApplied as error:
                print(error)
        self.client.close()

store = Store()
"""


def write_at_exit(write: str) -> str:
    return f"""
import atexit, sys
from raftkv import Client

client = Client(sys.argv[1:])
client.{write}("key", "")
atexit.register(client.close)
atexit.register(client.{write}, "key", "the end")
"""


def calls_in_thread(write: str, call: str) -> str:
    """A thread repeats the call until the process ends."""
    return f"""
import sys, threading
from raftkv import Client

client = Client(sys.argv[1:])
client.{write}("key", "")

def use():
    while True:
        {call}

threading.Thread(target=use, daemon=True).start()
"""
