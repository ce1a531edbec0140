"""The commands that set up a secured cluster: `raftkv setup`, `raftkv init` and `raftkv app`."""
