"""The application of writer.py. It needs only raftkv, so it also runs on a host.

writing.py write PROFILE PREFIX    sets one new key after the other, and prints a line for each outcome
writing.py read PROFILE PREFIX     prints the keys and their values
"""

import sys
import time

from raftkv import Client

TIMEOUT_S = 30
"""Longer than the default, since all hosts share a few cores."""


def write(client, prefix):
    number = 0
    while True:
        number += 1
        try:
            client.set(f"{prefix}{number}", str(number))
            print(f"acknowledged {number}", flush=True)
            assert client.get(f"{prefix}{number}") == b"%d" % number, "a stale read"
        except Exception as error:
            print(f"failed {number} {error!r}", flush=True)
        time.sleep(0.05)


def read(client, prefix):
    for key, value in client.items(prefix):
        print(key.decode(), value.decode())


if __name__ == "__main__":
    verb, profile, prefix = sys.argv[1:]
    with Client(profile=profile, timeout=TIMEOUT_S) as client:
        {"write": write, "read": read}[verb](client, prefix)
