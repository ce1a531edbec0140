"""raftkv beside the programs that a team already runs."""
