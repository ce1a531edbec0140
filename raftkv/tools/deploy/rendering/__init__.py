"""Generates settings, units, manifests and scripts, and merges them with the operator's edits."""
