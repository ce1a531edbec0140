"""The path of a request from a service to the replica, or to the leader, and back."""
