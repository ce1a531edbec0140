"""The commands that set up a secured cluster: `raftkv setup`, `apply`, `init`, `app` and `cert`."""

import raftkv.tools.console.startup  # noqa: F401  first, to handle a missing package and Ctrl-C during the other imports
