"""Checks actions, such as {"do": "kill", "node": 3}. They come as JSON from the web page, or from a link."""

from collections.abc import Mapping
from typing import Any, Final

type Action = Mapping[str, Any]
type Signatures = Mapping[str, Mapping[str, type]]

ON_CLUSTER: Final[Signatures] = {
    "kill": {"node": int},
    "start": {"node": int},
    "wipe": {"node": int},
    "pause": {"node": int},
    "resume": {"node": int},
    "cut": {"nodes": list},
    "heal": {},
    "starve": {"nodes": list},
    "drop": {"message": int},
    "expire": {"node": int},
    "set_elections": {"timers": bool, "ask_first": bool},
    "restore": {},
    "snapshot": {"node": int},
    "add": {},
    "remove": {"node": int},
    "write": {"node": int, "key": str, "value": str},
    "read": {"node": int, "key": str},
}
"""The methods of `Playground` that the page may call, with the types of their arguments."""

RECORDED: Final[Signatures] = {**ON_CLUSTER, "step": {}, "explore": {}}
"""The actions that determine a run. Only these may appear in a link."""


class ActionError(Exception):
    """The action can't be carried out, and has changed nothing. The text says why."""


def parse_action(action: object, allowed: Signatures) -> tuple[str, dict[str, Any]]:
    """Return the action's name and arguments. Raises ActionError."""
    if not isinstance(action, dict) or not isinstance(name := action.get("do"), str) or name not in allowed:
        raise ActionError(f"an action has the key `do` with one of {', '.join(allowed)}")
    types = allowed[name]
    arguments = {key: value for key, value in action.items() if key != "do"}
    if arguments.keys() != types.keys() or any(type(arguments[key]) is not types[key] for key in types):
        expected = ", ".join(f"{key} ({kind.__name__})" for key, kind in types.items())
        raise ActionError(f"{name} needs {expected or 'nothing else'}")
    if "nodes" in arguments and not all(type(node) is int for node in arguments["nodes"]):
        raise ActionError("nodes are numbers")
    return name, arguments
