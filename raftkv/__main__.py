"""The program `raftkv`, also run as `python -m raftkv`: starts a server, a tool or the interactive client."""

from __future__ import annotations

import sys

from raftkv.cli import startup  # first: it handles a missing package and Ctrl-C during the other imports

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence


def main(argv: Sequence[str] | None = None) -> int:
    """Run the program that the first argument names, and import only that one. Returns its exit status."""
    words = [*(sys.argv[1:] if argv is None else argv)]
    match [word.lower() for word in words[:2]]:
        case ["help"]:
            words = ["--help"]
        case ["help", "serve" | "playground" | "restore" | "recover" | "cert" | "setup" | "init" | "app" as name]:
            words = [name, "--help"]
    match [word.lower() for word in words[:1]]:
        case ["serve"]:
            startup.require_packages_of_node()
            from raftkv.serve import main as serve

            return serve(words[1:])
        case ["playground"]:
            startup.require_packages_of_node()
            from raftkv.playground.main import main as playground

            return playground(words[1:])
        case ["setup"]:
            startup.require_packages_of_node()
            from raftkv.cli.cluster.setup import main as setup

            return setup(words[1:])
        case ["app"]:
            startup.require_packages_of_node()
            from raftkv.cli.cluster.apps import main as app

            return app(words[1:])
        case ["restore"]:
            startup.require_packages_of_node()
            from raftkv.cli.admin import main as admin

            return admin(["restore", *words[1:]], "raftkv")
        case ["init"]:
            startup.require_packages_of_node()
            from raftkv.cli.cluster.init import main as init

            return init(words[1:])
        case ["recover"]:
            startup.require_packages_of_node()
            from raftkv.cli.recover import main as recover

            return recover(words[1:])
        case ["cert"]:
            from raftkv.cli.cert import main as cert

            return cert(words[1:])
    from raftkv.cli.client import main as client

    return client(words)


if __name__ == "__main__":
    sys.exit(main())
