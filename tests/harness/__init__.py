"""The machinery of each method of testing, such as the simulator and the nemesis. It contains no tests."""
