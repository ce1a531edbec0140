"""Trace validation: TLC replays recorded runs of the real `Replica` and `Raft` as behaviours of Ongaro's raft.tla.

    runs.py       random runs with faults
    recorder.py   translates what the members do into steps of raft.tla
    Trace.tla     takes these steps, and compares the states and messages with those of the real members
    controls.py   bugs that TLC has to reject
    tlc.py        starts TLC, and reads its verdicts
    cli.py        the command, scripts/validate_traces.py

To judge what an accepted run means, read Trace.tla first, and then the list at the top of recorder.py.
"""
