"""The steps that `raftkv setup` prints move machines, and replace the CAs at once."""

import re

from tests.harness.hosts.cache import execute
from tests.harness.hosts.writer import Writer
from tests.support.long_tests import long_test

pytestmark = long_test


def steps_in(text):
    return re.findall("^  (.*)", text, re.M)


def renumber(host, address):
    """From outside, since a host may lack the capability."""
    for words in ["flush"], ["add", f"{address}/24"]:
        execute("ip", "-n", f"{host.directory.parent.name}-{host.number}", "address", *words, "dev", "eth0")
    # The writer has tried the address already, and ssh would share the failure of that ARP request.
    execute("ip", "-n", f"{host.directory.parent.name}-admin", "neighbour", "flush", "to", address, "nud", "all")
    host.address = address


def test_one_machine_moves_then_all_do_and_then_the_cas_are_replaced_at_once(cluster):
    def complete(command):
        printed = admin.run(f"{command} --timeout 60")
        assert "The move is complete" in printed
        return steps_in(printed)

    admin = cluster.admin
    cluster.set_up()
    with Writer(cluster.network) as writer:
        move, stop, install, *_, repeat = steps_in(admin.run("raftkv setup cluster --move 10.0.0.3 10.0.0.13"))
        admin.run(f"{move}\n{stop}")
        renumber(cluster[3], "10.0.0.13")
        admin.run(install)
        admin.run("\n".join(complete(repeat)))

    moves = {host: f"10.0.0.2{host.number}" for host in cluster.hosts}
    options = " ".join(f"--move {host} {address}" for host, address in moves.items())
    for host, address in moves.items():
        renumber(host, address)
    *steps, repeat = steps_in(admin.run(f"raftkv setup cluster {options}").partition("\nOr, ")[2])
    admin.run("\n".join(steps))
    complete(repeat)
    admin.run("\n".join(steps_in(admin.run("raftkv setup cluster --replace-cas now"))))
    assert not writer.lost()
    cluster[3].run("raftkv-machine backup")
