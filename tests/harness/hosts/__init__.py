"""Boots hosts with a real systemd, Docker, Kubernetes and ssh, and follows the manual on them."""
