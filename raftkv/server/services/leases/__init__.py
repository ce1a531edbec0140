"""The service Lease, and the thread that revokes expired leases."""
