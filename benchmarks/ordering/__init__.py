"""What ordering keys cost: `python -m benchmarks.ordering`."""
