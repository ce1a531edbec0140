"""The programs that people run.

    shell/        `raftkv`: the interactive client and its commands
    daemon/       `raftkv-node`
    etcd/         `raftkv-etcd`
    datadir/      `raftkv dump`, `restore`, `recover` and the other tools for the data directories of stopped nodes
    deploy/       `raftkv setup`, `apply`, `init`, `app` and `cert`
    doctor/       the checks of DOCTOR
    playground/   `raftkv playground`
    local/        `raftkv serve`, and starting nodes on this machine
    console/      what all programs share: arguments, errors, signals and the standard streams

Begin with subcommands.py, which names the module of each subcommand. page_checks.py gives a node the checks of
DOCTOR for its web page.
"""
