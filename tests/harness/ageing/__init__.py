"""Checks that an old process is as good as a new one.

probe.py          looks into a process, and finds its reference cycles
bare_visits.py    short-lived clients of HTTP/2 and HTTP/1.1, which end each kind of call in each way
visits.py         short-lived clients of the library, and the program that runs thousands of both kinds
sites.py          the clusters: secured, plain, or secured on grpcio
resident.py       a long-lived client with a mirror, and a Celery application
check.py          runs them for many minutes, and compares what the processes hold (scripts/age.py)
"""
