"""What all programs share: arguments, errors, signals and the standard streams."""

import raftkv.tools.console.startup  # noqa: F401  first, to handle a missing package and Ctrl-C during the other imports
