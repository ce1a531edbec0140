"""Benchmarks. docs/operating/performance.md has their commands and figures, and README.md their methods.

`scripts/bench.py`, raftkv beside etcd:

cli.py                   the command: options, the order of the rounds, progress
command.py               how a command reports progress and failure, also for distance/ and kubernetes/
work.py                  the kinds of work, one for each row
clusters.py              starts and kills the measured clusters
programs.py              finds etcd, builds the load generator in Go
rounds.py                one round: runs a load generator, and checks the data after kill -9
etcd_load.go, load.py    the load generators, with etcd's client and with raftkv's
rows.py, report.py       from rounds to figures, and from figures to tables
machine.py               the kernel's figures: CPU time, memory

`sizes/` measures what large data and large requests do to a cluster.

celery_app.py and rabbitmq.py serve celery_tasks.py.
distance/, everyday/, full_store/, kubernetes/, python_calls/ and each other module is a command:
`python -m benchmarks.NAME --help`.
"""

from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
