"""The commands that set up a secured cluster: `raftkv setup`, `raftkv apply`, `raftkv init` and `raftkv app`."""
