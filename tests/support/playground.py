"""Settings for a playground in a test: faster than for a person, and slow enough for a busy machine."""

SETTINGS = {"ELECTION_TIMEOUT": 2.0, "HEARTBEAT_INTERVAL": 0.2, "LEASE_DURATION": 0.6}
