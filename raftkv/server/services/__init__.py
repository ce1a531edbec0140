"""What a member does for a caller: authorize, propose, forward, read; leases, watches, locks and users."""
