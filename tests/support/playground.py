"""Settings for a playground in a test: faster than for a person, and slow enough for a busy machine."""

from tests.support.long_tests import LONG

SETTINGS = {"ELECTION_TIMEOUT": 2.0 if LONG else 1.0, "HEARTBEAT_INTERVAL": 0.2, "LEASE_DURATION": 0.6}
"""The long tests have lessons that need the same leader for several steps."""
