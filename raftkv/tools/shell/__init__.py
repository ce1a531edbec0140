"""The program `raftkv`: reads commands from its arguments or at a prompt, and runs them. Begin with main.py."""

import raftkv.tools.console.startup  # noqa: F401  first, to handle a missing package and Ctrl-C during the other imports
