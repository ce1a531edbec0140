"""What a member keeps track of: its followers' progress, acknowledged rounds, leases and quorums, and its own timeout,
delays, disk speed and backlog."""
