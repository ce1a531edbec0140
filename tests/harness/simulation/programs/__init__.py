"""Programs that use the client library in the simulator, and the checks of their locks, jobs and times to live."""
