"""Commands of the interactive client for ranges, watches, transactions, leases, locks, elections, users and roles."""
