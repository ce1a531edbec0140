"""The command line of scripts/explore.py. Exit status 1: a check was violated."""

import argparse
from collections.abc import Sequence
from contextlib import ExitStack

from tests.harness.explorer.former_rules import FORMER_RULES
from tests.harness.explorer.search import BEGINNINGS, PROGRAMS, Found, Setting, explore, quietly, wander
from tests.harness.simulation.world import Violation


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="scripts/explore.py", description="Tries the orders of an operator's moves.")
    parser.add_argument("--depth", type=int, default=3, help="try all lists of up to so many moves (default: 3)")
    parser.add_argument("--program", choices=PROGRAMS, help="the program and its settings (default: each)")
    parser.add_argument("--begin", choices=BEGINNINGS, help="the situation to begin with (default: each)")
    parser.add_argument("--random", type=int, metavar="N", help="make N random runs on up to seven machines instead")
    parser.add_argument("--seed", type=int, default=0, help="of the first random run, or of --replay")
    parser.add_argument("--replay", metavar="MOVES", help="make these moves, and show the machines after each")
    parser.add_argument("--machines", type=int, default=3, choices=range(3, 8), help="for --replay")
    parser.add_argument("--former-rule", choices=FORMER_RULES, help="put a rule of an earlier version back")
    arguments = parser.parse_args(argv)
    with quietly(), ExitStack() as stack:
        if arguments.former_rule:
            stack.enter_context(FORMER_RULES[arguments.former_rule].put_back())
        try:
            _run(arguments)
        except (Found, Violation) as found:
            print(found)
            return 1
        except ValueError as error:
            parser.error(str(error))
    print("no check was violated")
    return 0


def _run(arguments: argparse.Namespace) -> None:
    if arguments.replay is not None:
        setting = Setting(arguments.program or "etcd", arguments.machines, arguments.seed)
        _replay(setting, [move.strip() for move in arguments.replay.split(",") if move.strip()])
    elif arguments.random:
        for seed in range(arguments.seed, arguments.seed + arguments.random):
            wander(seed)
    else:
        for program in [arguments.program] if arguments.program else PROGRAMS:
            for beginning in [arguments.begin] if arguments.begin else BEGINNINGS:
                explore(program, beginning, arguments.depth, report=lambda line: print(line, flush=True))


def _replay(setting: Setting, moves: list[str]) -> None:
    for count, move in enumerate(moves, 1):
        print(move)
        for machine in setting.play(moves[:count]).machines:
            role = machine.process.replica.status().role if machine.process else "stopped"
            data = machine.cluster.hex()[:8] or ("empty" if machine.directory else "no directory")
            print(f"    {machine.name}: {role}, {data}", *sorted(machine.log), sep="; ")
    setting.play(moves, recovers=True)
