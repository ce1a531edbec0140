"""The benchmark: this cluster, etcd and PySyncObj under the same load. docs/performance.md explains the figures.

cli.py                             the command, its progress and its summary
plan.py                            what is measured, of which systems, in which order
runner.py                          one round: starts a load generator, observes the members' processes
clusters.py                        starts and kills the measured clusters
ours.py                            the calls of our client library
etcd.py                            etcd's members, and its key-value service for Python
etcd_load.go                       etcd's load generator in Go
pysyncobj_member.py, echo.py       members of the other two
work.py                            the load: which keys are written and read, in which order
loops.py, load.py                  closed and open loops, and the process that runs them
singles.py                         start on a long log, memory, and data after kill -9 of all members
growth.py                          what ten times as many keys, clients, watchers and leases cost
rows.py, targets.py, report.py, plots.py    from records to figures, verdicts, tables and plots
machine.py                         figures from the kernel: processor time, memory, disk flushes
"""

from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
