"""Checks of the repository itself: its layers, manual, scripts, packages, manifests and benchmarks."""
