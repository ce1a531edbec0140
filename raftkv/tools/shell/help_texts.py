"""What `HELP command` prints below a command's usage.

scripts/generate_commands.py writes the manual's command reference from the same texts.
"""

from collections.abc import Mapping, Sequence
from textwrap import fill
from typing import Final

from raftkv.common.protocol.checks import MAX_OPERATIONS
from raftkv.common.protocol.queue_keys import MAX_LISTED_JOBS
from raftkv.tools.shell.commands.clients import CLIENTS_SHOWN, PROCESSES_SHOWN
from raftkv.tools.shell.commands.queues import FAILED_SHOWN, HOLDS_SHOWN, JOBS_SHOWN
from raftkv.tools.shell.commands.transactions import CONDITIONS, OPERATIONS

type Table = Mapping[str, str]
"""An action, an option or another term -> its meaning."""
type Details = Sequence[str | Table]
"""Paragraphs and tables."""

EXAMPLE: Final = "Example: "
"""The prefix of a paragraph that is one command. Such a paragraph is not wrapped, so that it can be copied."""
_WIDTH: Final = 80
_TERM_WIDTH: Final = 21


def as_text(details: Details) -> str:
    """Lay the paragraphs and tables out for a terminal."""
    return "\n\n".join(_paragraph(part) if isinstance(part, str) else _table(part) for part in details)


def is_example(paragraph: str) -> bool:
    return paragraph.startswith(EXAMPLE)


def _paragraph(text: str) -> str:
    return text if is_example(text) else _wrap(text)


def _table(table: Table) -> str:
    margin = " " * (_TERM_WIDTH + 1)
    rows = []
    for term, meaning in table.items():
        if len(term) <= _TERM_WIDTH:
            rows.append(_wrap(meaning, term.ljust(len(margin)), margin))
        else:
            rows += [term, _wrap(meaning, margin, margin)]
    return "\n".join(rows)


def _wrap(text: str, first: str = "", margin: str = "") -> str:
    return fill(
        text, _WIDTH, initial_indent=first, subsequent_indent=margin, break_long_words=False, break_on_hyphens=False
    )


def action_names(name: str, details: Details) -> list[str]:
    """Return the words that may follow a command such as LEASE, as its help lists them."""
    terms = [term.split() for part in details if not isinstance(part, str) for term in part]
    return [*dict.fromkeys(words[1] for words in terms if words[0] == name)]


_REST_OF_LINE: Final = "The value is the rest of the line, unless it begins with a quote."
_ASKS: Final = "At the prompt, it asks for confirmation first. It never asks on the command line or in a script."
_ESCAPED: Final = (
    r"A key or value with control characters is shown as `note 'two\nlines' (escaped)`. SET and DEL refuse that form, "
    "so programs should use --json."
)
_ADD_MOVES: Final = (
    "If a member already has this id, MEMBER ADD changes its address like MEMBER MOVE, and reports the change."
)

DETAILS: Final[Mapping[str, Details]] = {
    # ---- keys --------------------------------------------------------------------------------------------------------
    "SET": [
        f"{_REST_OF_LINE} SET removes the key's time to live. To write a key that expires, use PUT with --ttl.",
        "Example: SET greeting good day",
    ],
    "DEL": ["`TXN DEL a AND DEL b` deletes several keys, and `DELPREFIX prefix` all that begin with the prefix."],
    "DELPREFIX": [
        {"--all": "delete every key. An empty prefix is refused, since it may come from a script's unset variable"},
        _ASKS,
        "The command prints the revision before the deletion on stderr, with the steps that undo the deletion. It "
        "warns if that revision is already compacted, as after a deletion that is larger than MAX_HISTORY_BYTES.",
        "It works in steps, so keys that are written meanwhile may stay. If it deletes such keys, the revision that "
        "it has printed does not contain those writes.",
        "The keys of locks, semaphores and elections stay, even with `--all`. To free a lock, use `RELEASE`.",
        "The keys of locks, semaphores and elections stay, so that their holders keep them.",
    ],
    "SETNX": [_REST_OF_LINE],
    "INCR": [
        "The amount may be negative. A missing key counts as 0.",
        {"--ttl SECONDS": "if the key has no time to live yet, it expires after this many seconds"},
    ],
    "KEYS": [
        "Unlike in redis-cli, the argument is a prefix, not a pattern. Without --json, a key with a newline in it is "
        "printed as two lines."
    ],
    "RANGE": [
        {
            "--prefix": "list the keys that begin with start",
            "--limit N": "list at most N keys",
            "--revision N": "list the keys as they were at that revision",
            "--descending": "list from the last key to the first",
        },
        f"Each line is quoted so that you can put SET before it to write that key again. {_ESCAPED}",
        "With --json, each key also has its revisions, its version and its lease.",
    ],
    "WATCH": [
        "With an end, the command watches the keys from key up to end (exclusive).",
        {
            "--prefix": "watch all keys that begin with key",
            "--limit N": "stop after N changes",
            "--revision N": "begin with the changes of that revision, instead of the next change",
            "--previous": "with --json, include the value before each change",
        },
        f"Each change is printed as the SET or DEL command that would make it. {_ESCAPED}",
        "With --json, each change is one line that has its revision, at which a script can continue later.",
    ],
    "TXN": [
        {"conditions": CONDITIONS, "operations": OPERATIONS},
        "The command prints 1 if all conditions held and 0 if not, followed by the values that it has read. A value "
        "with spaces needs quotes.",
        "Example: TXN IF anna = 100 AND ben EXISTS THEN SET anna 90 AND SET ben 10 ELSE GET anna",
    ],
    "PUT": [
        {
            "--ttl SECONDS": "delete the key after this many seconds",
            "--lease ID": "attach the key to a lease that LEASE GRANT has created",
        }
    ],
    # ---- leases, locks and elections ---------------------------------------------------------------------------------
    "LEASE": [
        {
            "LEASE GRANT seconds": "create a lease, and print its id",
            "LEASE GRANT seconds -- program ...": "keep a lease alive while the program runs",
            "LEASE KEEPALIVE id": "keep a lease alive until Ctrl-C",
            "LEASE REVOKE id": "revoke a lease, and delete its keys",
            "LEASE TTL id": "print the seconds until it expires",
            "LEASE LIST": "list the leases that you may read, including one for each key with a time to live",
        },
        "`PUT key value --lease ID` attaches a key to a lease. Lease ids are printed in hexadecimal, except in the "
        "JSON output of keys, where they are decimal. Commands read an id of 17 digits or more as decimal.",
        "A program finds the lease's id in the environment variable RAFTKV_LEASE. When it exits, the lease is revoked. "
        "Signals, standard input and the exit status work as `HELP LOCK` describes. In the example, a service stays "
        "registered as long as it runs.",
        "Example: raftkv LEASE GRANT 10 -- sh -c 'raftkv PUT mail/1 10.0.0.7:25 --lease $RAFTKV_LEASE; exec ./mail'",
    ],
    "LOCK": [
        "Example: raftkv LOCK nightly -- ./backup.sh",
        "Without a program, the command prints the lock's key and holds the lock until Ctrl-C. It uses the same locks "
        "as the Python library. On Windows, it cannot run a program.",
        {
            "--ttl SECONDS": "how long the cluster may be unreachable before the lock is lost (default: 10)",
            "--timeout SECONDS": "how long to wait for the lock; 0 tries only once. By default, the command waits "
            "until it gets the lock, even through an outage, provided that it could reach the cluster at its start",
        },
        "When the lock is lost, raftkv terminates the program. It sends SIGTERM when the lock has not been renewed for "
        "two thirds of --ttl. It sends SIGKILL when the TTL runs out, before another client can acquire the lock. "
        "After either signal, the exit status is 125, regardless of the program's. The program also receives SIGKILL "
        "if raftkv is killed.",
        "The program can still run beside the next holder if raftkv is paused. If the lock is taken away, by RELEASE, "
        "LEASE REVOKE or a deletion of its key, the next holder may begin before the program receives SIGKILL. If "
        "that would do harm, use the fencing token.",
        "raftkv forwards SIGTERM, SIGINT, SIGHUP, SIGQUIT, SIGUSR1 and SIGUSR2 to the program, and waits for the "
        "program to exit. Without a terminal, as in a cron job, these signals and SIGKILL reach all processes that the "
        "program has started. At a terminal, they reach only the program itself.",
        "The program inherits standard input, unless raftkv reads its own commands from there. With --json, the "
        "program's output goes to stderr, and the response holds its exit status. The program gets these environment "
        "variables:",
        {
            "RAFTKV_LOCK": "the name of the lock",
            "RAFTKV_LOCK_TOKEN": "the fencing token",
            "RAFTKV_LOCK_KEY": "a key that exists as long as the lock is held; the token is its revision",
            "RAFTKV_ADDRESSES": "the addresses of the cluster, so that the program can run raftkv without addresses. "
            "The variables for TLS and users are set too",
        },
        "The exit status is that of the program, or 128 + n if signal n terminated it. Otherwise it is one of these:",
        {
            "124": "another client held the lock until the timeout",
            "125": "the cluster did not respond (a --timeout below a second may expire before the response arrives), "
            "the user has no permission for the lock, the lock was lost, or another error occurred",
            "126": "the program cannot be started",
            "127": "the program does not exist",
            "1": "the lock's name is missing, or an option's value is wrong",
            "2": "an option is unknown",
        },
    ],
    "LOCKS": [
        "The command lists the held locks and elections that you may read. Each line shows the name, the lease, the "
        "token, the number of waiting clients, the process that holds the lock, and how long it has held the lock. For "
        "a schedule, this duration is measured from the start of the process's latest run, if it has made one, and "
        "keeps growing between runs. During a run, the line ends with `running`.",
        "A semaphore or a read-write lock appears under two names, `name/holders` and `name/queue`. The first "
        "line shows the oldest holder and the number of holders. Both lines count the clients that wait in the queue.",
        "Members keep the durations and holders only in memory. After a member restarts, it may know only a lower "
        "bound for a duration, which it marks with `at least`. The holder is unknown until it renews its lease.",
        "An election without a value is shown as a lock until the Python library renews its lease. With other "
        "clients, it is always shown as a lock.",
    ],
    "RELEASE": [
        "Give the name of a lock, an election or a schedule; or a queue's name and a job's id. A released job returns "
        "to its queue. LOCKS and `QUEUES name` show the lease and the token.",
        {"--lease ID": "the holder's lease", "--token N": "the holder's fencing token"},
        "Stop the holder instead if you can. After a release, the former holder may still be running beside the next "
        "one: only guarded writes and fencing tokens stop its writes.",
        "If this holder no longer has the lock or job, the command prints 0 and changes nothing, so it never affects a "
        "later holder. Prefer it to LEASE REVOKE, which is not logged. Clients also reuse their leases, so revoking a "
        "lease may release a different lock or job than you intended.",
        "The command needs permission to read and write the keys of the lock or queue. The leader logs it as an "
        "administrative request, in which the field create_revision is the token.",
    ],
    "ELECT": [
        "With a value, the command waits until it wins the election, and then works like LOCK, with the same options "
        "--ttl and --timeout. The program's environment variables are RAFTKV_ELECTION, RAFTKV_ELECTION_KEY and "
        "RAFTKV_ELECTION_TOKEN.",
        "Without a value, it shows the leader's value, and each new value, until Ctrl-C. It prints (nil) while there "
        "is no leader.",
    ],
    "SCHEDULES": [
        "The command lists the schedules of `cron`, `every` and Celery beat whose keys you may read. Each has its "
        "expression and zone or its interval, the process that runs it, its last run, and its next due time. A failed "
        "run is shown with its exception. All times are in UTC.",
        {
            "lost": "the process died or lost the schedule's lock during the run",
            "overdue": "the next run is more than a minute late",
            "unknown": "later runs are not recorded, because the store or its quota is full",
        },
        "A schedule stays in the list until you delete its record with `DEL name/.schedule`. That neither stops the "
        "schedule nor repeats a run.",
    ],
    # ---- queues ------------------------------------------------------------------------------------------------------
    "QUEUES": [
        "The command prints a line for each queue that has jobs, limits or a pause, such as "
        "`mail waiting 12 running 4 delayed 0 failed 2 oldest 95 s`. "
        f"With a name, it also lists the {HOLDS_SHOWN} jobs that have been held longest, with the processes that hold "
        "them. A task of Celery or Django is shown with its name and id, but never with its arguments.",
        "Celery workers tell the leader what they are doing whenever they renew a lease, at least every 10 seconds. "
        "QUEUES, DOCTOR and the metrics use the reported state to calculate how long a job has been held:",
        {
            "running": "the task has started. The time counts from its start",
            "prefetched": "the task is due, and waits for a free slot in the worker's pool. The time counts only "
            "while the worker starts no other task",
            "reserved": "the task waits for its countdown or rate limit. This time does not count",
        },
        "The number after `running` includes all three states, and `reserved` says how many of those jobs are "
        "reserved. If a worker reports no state, as outside Celery, the time counts from when the job was taken, or "
        "from the end of its countdown.",
        "Only the leader knows that a task waits for a rate limit. In a follower's web UI, and for up to 10 seconds "
        "after an election, such a task counts as held.",
        "Members keep the durations and holders only in memory. For a job that was waiting while a member restarted, "
        "the waiting time may be counted from when it was put into the queue.",
    ],
    "JOBS": [
        {"--limit N": f"list up to N jobs (default: {JOBS_SHOWN}, at most {MAX_LISTED_JOBS})"},
        "The running jobs come first, and then the waiting ones in the order in which workers will get them. The "
        "delayed jobs follow, and last those that wait behind an earlier job of their ordering key. FAILED lists the "
        "failed jobs.",
    ],
    "JOB": [
        "A finished job is `done` only if its worker has opened the queue with `keep`, and only for that time. "
        "Otherwise the command prints (nil). The result is shown as it is stored, which is JSON by default."
    ],
    "PAUSE": [
        "Jobs that workers have already taken may finish, but Celery's workers start none of their reserved tasks. "
        "Jobs can still be added, and their delays and expiry go on. "
        "The pause lasts until RESUME, even if the queue is empty. The command prints 0 if the queue is paused already."
    ],
    "LIMIT": [
        {
            "--running N": "workers hold at most N jobs at once, including prefetched ones. Not for Celery",
            "--per-second RATE": "workers take at most so many jobs in a second. 0.5 is one job every two seconds",
            "--none": "remove all limits",
        },
        "A limit that the command does not name is removed. A job beyond a limit stays in the queue, and occupies no "
        "worker. QUEUES shows the limits, and they last even if the queue is empty.",
    ],
    "ENQUEUE": [
        "Write the value as the workers expect it. That is JSON, unless their queue has another codec.",
        {
            "--priority N": "jobs with a higher priority, from -255 to 255, are taken first",
            "--delay SECONDS": "no worker gets the job for this long",
            "--expires SECONDS": "delete the job if no worker has taken it after this time",
            "--id ID": "the job's id. If the queue has a waiting, delayed or running job with this id, nothing changes",
        },
    ],
    "CANCEL": [
        {"--force": "move the job to the failed jobs instead, even if a worker holds it. RETRY puts it back"},
        "--force does not interrupt an attempt that has begun, but that attempt can no longer acknowledge or return "
        "the job. If a failed job with this id exists already, both are kept, and the command tells you the id to use "
        "for RETRY.",
        "The id of a Celery job gets a new suffix, such as +4, after every second attempt. CANCEL with --force and "
        "RETRY accept the id with any such suffix.",
        "--force needs permission to read and write the keys of the queue, and the leader logs it. It copies the job, "
        "so it is refused during an alarm, and also if the quota is full and the job does not fit into the quota's "
        "reserve.",
    ],
    "FAILED": [
        {"--limit N": f"list up to N jobs (default: {FAILED_SHOWN})"},
        "Each line has a job's id and value. At a terminal, a second line says when and where the job has failed, in "
        "which attempt, and with which exception. With --json, the field `failure` has these details. RETRY puts "
        "failed jobs back, and DISCARD deletes them.",
    ],
    "RETRY": [
        "Each job goes to the end of the queue, and its count of attempts is reset. The command copies the job, so it "
        "is refused during an alarm, and also if the quota is full and the job does not fit into the quota's reserve.",
        "The jobs return in the order in which you name them, or with --all in the order in which they failed. If one "
        "is refused, the later jobs of its ordering key stay failed too.",
    ],
    "DISCARD": [
        "At the prompt, --all asks for confirmation first. It never asks on the command line or in a script.",
    ],
    # ---- monitoring and space ----------------------------------------------------------------------------------------
    "STATUS": [
        "A member that does not respond within a second is shown as unreachable, with the reason on stderr. The "
        "exit status is 1 only if no member responds. To check in a script that the cluster is available, use "
        "MEMBER LIST."
    ],
    "TOP": [{"--once": "print one picture and exit, as the command also does if its output is not a terminal"}],
    "DOCTOR": [
        "The command lists the problems of the cluster first, and then those of applications, such as a stuck lock or "
        "job. If a command can resolve a problem, the finding's last line shows that command, quoted for bash and zsh.",
        {
            "--production": "also go through the production checklist, and list the items that you have to check "
            "yourself"
        },
    ],
    "CLIENTS": [
        f"The command asks all members, and lists the {CLIENTS_SHOWN} busiest programs with their operations and bytes "
        "per second in the last 10 to 20 seconds. The processes of one user and program are added up, and the "
        f"{PROCESSES_SHOWN} busiest processes are listed below the total. Only root sees the clients of all users.",
        {"--limit N": "show up to N programs, and N processes of each"},
        "When the programs are ranked, 10 KiB of traffic count as one operation. The byte rates cover the data that "
        "the client has sent and received, including the events of watches, but not backups. The busiest keys come "
        "from a sample of one request in 16 on average.",
        "A program that was denied access stays listed for 15 minutes, with one line for all its processes.",
        "The Python library itself reports the host, the process id and the program's name. Clients that do not, such "
        "as etcd's, are known only by user, address and library, so all of their processes at one address count as one "
        "client.",
        "With --json, `programs` has the totals, and `clients` has the busiest processes of all programs.",
    ],
    "ALARM": [
        {
            "ALARM LIST": "list the raised alarms, NOSPACE and CORRUPT; print nothing if neither is raised",
            "ALARM DISARM": "clear all alarms, and print their number. Remove the cause first, or they are raised "
            "again",
        }
    ],
    "USAGE": ["Only the keys that you may read are counted. The time that the command takes grows with their number."],
    "QUOTA": [
        {
            "size": "a size such as 64MiB, or none to remove the quota",
            "--evict": "when the quota is reached, delete the keys that were written longest ago, instead of refusing "
            "writes. Locks and jobs are never evicted",
        },
        "The prefixes of two quotas must not overlap. To resize a quota that evicts, give --evict again, or it stops "
        "evicting.",
        "If a quota with --evict deletes keys at once, the command prints the revision before the deletion on stderr. "
        + _ASKS,
    ],
    # ---- members and users -------------------------------------------------------------------------------------------
    "MEMBER": [_ADD_MOVES],
    "MEMBER ADD": [
        "Example: MEMBER ADD 4=10.0.0.4:2380",
        "The new member is a learner at first, and becomes a voter once its node has started and caught up.",
        _ADD_MOVES,
    ],
    "USER": [
        {
            "USER ADD name": "add a user, and ask for the password (name:password in a script)",
            "USER ADD name --no-password": "add a user that logs in only with a certificate of this common name",
            "USER PASSWORD name": "change the password",
            "USER GRANT name role": "give the user a role",
            "USER REVOKE name role": "remove a role from the user",
            "USER REMOVE name": "remove a user",
            "USER LIST": "list all users with their roles",
        }
    ],
    "ROLE": [
        {
            "ROLE ADD role": "add a role, which has no permissions yet",
            "ROLE ALLOW role read|write|readwrite key [end | --prefix | --from-key]": "allow access to one key, the "
            "range from key up to end, a prefix, or all keys from key onwards",
            "ROLE FORBID role key [end | --prefix | --from-key]": "revoke the permission that ALLOW granted for "
            "exactly this key or range",
            "ROLE REMOVE role": "remove a role, and revoke it from its users",
            "ROLE LIST": "list all roles, with a line for each permission",
        }
    ],
    "AUTH": [
        {
            "AUTH ON": "require clients to log in; first add the user root, which then gets the role root",
            "AUTH ON --force": "do so even if a client could act as a member, because the members have neither TLS "
            "nor a port of their own",
            "AUTH OFF": "disable authentication, so that all clients that the nodes admit have full access",
            "AUTH OFF --force": "do so even if the nodes would then refuse this client, because it has no certificate "
            "or is outside their trusted networks",
            "AUTH STATUS": "print 1 if authentication is enabled",
        }
    ],
    # ---- backups and exports -----------------------------------------------------------------------------------------
    "BACKUP": [
        "The file is written on this machine, and only its owner can read it. Its directory must exist, and an "
        "existing file is never overwritten. The command first writes `path.part`, and renames that file after "
        "verifying and syncing it, so a file without `.part` is always complete. If anything fails, the exit status is "
        "1. With authentication, a backup needs the role root.",
        "If the path is a directory, the file's name consists of the time in UTC, the cluster's id and the index of "
        "the last log entry.",
        {
            "--compress": "compress the backup with zstd, and add `.zst` to the file's name unless it ends with that. "
            "Without this option, a backup is plain whatever its name. Commands that read backups accept both forms",
            "--keep N": "delete all but the latest N backups in the directory, whether they are compressed or not. "
            "They are deleted only after the new one has been checked and synced, so the disk needs room for one more. "
            "Only files with such a name are deleted, and only those of the same cluster. A restore creates a new "
            "cluster, so you have to delete the old cluster's backups yourself",
            "--metrics FILE": "write the time of the backup to this file, for the textfile collector of Prometheus' "
            "node exporter. Its name must end with `.prom`",
            "--stdout": "instead of the path: write the backup to a pipe or an empty file, and all messages to stderr, "
            "which must go elsewhere. The backup is complete only if the exit status is 0. If the other program reads "
            "slowly, the client buffers up to 256 MiB in memory. Once that buffer is full, the backup fails if the "
            "program reads nothing for 20 seconds. In that case, write the backup to a file first",
        },
        "If a node uses the same file system, the command leaves free space for it: 128 MiB plus three times the size "
        "of the backup. It assumes that it shares a file system with a node if a member reports the same amount of "
        "free space, or if a member on this machine does not respond. --stdout and the library's method `backup` do "
        "not check the free space. The check uses the sizes of backups before compression.",
        "With --keep, a new backup may temporarily use half of the node's reserved space. When the backup is complete, "
        "the command frees that space again by deleting the oldest backups, and prints a warning for each. It does not "
        "delete the latest two backups for this purpose. Nor does it delete backups that are more than twice as large "
        "as the new one, since they may hold keys that were deleted by mistake. If the command cannot free enough "
        "space, it fails and deletes nothing.",
        "`raftkv recover --backup` or `raftkv restore` makes a new cluster out of a backup. `EXPORT --backup` reads "
        "its keys.",
    ],
    "EXPORT": [
        "The command prints all keys, or those with the prefix, as they were at one revision. Revisions and users are "
        "not exported; a backup has them. Each line is an object with these fields:",
        {
            "key, value": "the key and its value as text. One that is not UTF-8 is in key_base64 or value_base64",
            "ttl": "the seconds that the key or its lease had left, if it expires",
            "deadline": "when that time ends, in UTC by this machine's clock",
            "created": "for a job, the revision at which it was put, which gives the order of its queue",
        },
        "These options recover keys that were deleted or overwritten:",
        {
            "--revision N": "export the keys as they were at that revision",
            "--backup FILE": "export from a backup or from the data directory of a stopped node; with --revision, from "
            "its history. This needs no cluster. It accepts the same kinds of backup as `raftkv recover`, and needs as "
            "much memory",
            "--jobs": "with either option, also export the jobs of queues. They are otherwise left out, since they may "
            "have run",
        },
        "With --revision or --backup, a key with a time to live gets the time that would remain if it had not been "
        "deleted, and an expired key is left out. For a backup, this machine's clock tells how much time has passed. A "
        "key that is attached to a client's lease, such as the key of a lock or an election, is left out, since no "
        "holder would ever release it.",
        "For a data directory, name the folder, not the snapshot in it: the latest writes are only in the log. The "
        "export has all of that member's log, including writes that were never acknowledged. If the log is damaged, it "
        "has the entries before the damage, and the command prints a warning. Nothing in the directory is changed.",
        "Errors go to stderr (with --json, to stdout), and the exit status is 1. The export fails if its revision is "
        "compacted before it finishes.",
    ],
    "IMPORT": [
        "Without a path, the command reads standard input. It overwrites the keys that the input has, and leaves all "
        "other keys as they are. It cannot read a backup: convert that with EXPORT --backup first.",
        {"--missing": "write only the keys that do not exist"},
        "A key gets its ttl or the time until its deadline, whichever is less. If the deadline has passed, the key is "
        "left out, and counted as expired.",
        "Jobs are written after the other keys, with their order, priorities and delays, so workers may be running. "
        "Their attempts count from 0. A job that was running at the export is delivered again, but a Celery task "
        "without `task_acks_late` becomes a failed job.",
        "The command checks all lines before it writes, and so holds them in memory. It then writes up to "
        f"{MAX_OPERATIONS} keys at a time. If it fails midway, it says how many keys it has written. Run it again to "
        "complete the import; jobs that have finished meanwhile then run again. It cannot write a value that is larger "
        "than MAX_REQUEST_BYTES.",
        "The input may be encoded in UTF-8 or UTF-16, with any line endings.",
    ],
}
"""The detailed help of each command, by name. A command has no entry if its summary suffices."""
