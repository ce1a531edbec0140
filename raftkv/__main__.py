"""The program `raftkv`, also run as `python -m raftkv`: starts a server, a tool or the interactive client."""

import sys

import raftkv.python_check  # noqa: F401

# Import this module early: it handles Ctrl-C during the other imports.
from raftkv.tools.console.startup import end_imports
from raftkv.tools.subcommands import TOOLS, run_tool

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence


def main(argv: Sequence[str] | None = None) -> int:
    """Run the tool that the arguments name, or else the client. Returns the exit status."""
    words = [*(sys.argv[1:] if argv is None else argv)]
    match [word.lower() for word in words[:2]]:
        case ["help"]:
            words = ["--help"]
        case ["help", name] if name in TOOLS:
            words = [name, "--help"]
        case [first, _] if first not in TOOLS:
            from raftkv.tools.shell.command_line import with_tool_first  # here, since it imports the whole client

            words = with_tool_first(words)
    if words and words[0].lower() in TOOLS:
        end_imports()
        return run_tool(words[0].lower(), words[1:])
    from raftkv.tools.shell.main import main as client

    end_imports()
    return client(words)


if __name__ == "__main__":
    sys.exit(main())
