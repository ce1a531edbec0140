"""Replays the entries that tests produce on the last release's state machine, and compares the outcomes.

The random logs of test_operations.py have only the keys and operations that their author thought of. The tests of a new
feature have exactly the entries that use it, so they show whether a member of the last release would diverge.
test_released_inputs.py also replays the entries of that release's tests, which no later edit can change.

    plugin.py       replays the logs after each test, and reports a difference
    recording.py    collects the logs of state machines and of real nodes
    comparison.py   runs a log on both versions
    outcomes.py     the part that runs with either version
    export.py       runs in the release, and writes the logs of its tests to a file
"""
