"""Users, roles and their permissions, as part of the replicated state."""
