"""What large data and large requests do to a cluster. Each topic is a program: `python -m benchmarks.sizes.TOPIC`.

harness.py has what they share: three nodes with the default settings, and their observation during some work.
"""
