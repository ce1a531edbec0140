"""The clusters of `raftkv setup` on hosts with a real systemd, Docker and ssh."""
