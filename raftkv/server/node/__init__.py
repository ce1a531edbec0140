"""One member as a process: threads, start and stop. Begin with node.py.

The threads differ in how they use the replica's lock (replica_lock.py).

These threads may take the replica's lock, and so wait for the disk:

    timer             heartbeats and timeouts; takes over the queue from a thread that has run several rounds; runs all
                      rounds of a leader with a slow disk
    clients           reads all clients' connections
    substitute        reads them while the thread "clients" is blocked by a stalled sync, so that the member can report
                      the stall
    entries           reads the leader's entries and snapshots
    stream            receives a peer's responses: 3 for each peer, and 1 for each unary call or relay
    peer              handles other members' unary calls: at most 32 threads, or 4 for each peer if that is more
    client            handles long range reads, membership changes and leadership transfers: at most `CLIENT_THREADS`
    lists             makes long lists for `KEYS`, and encodes large responses of the native API
    ticks             times out requests, retries failed requests, and detects a stalled sync
                      (monitors/disk_monitor.py), so it must never wait for the disk
    usage             adds up large prefixes for `USAGE`
    sorter            merges changed keys into the sorted index
    history           compacts the history by age, indexes it, and frees the discarded changes
    watches           sends changes to their watchers
    leases            revokes expired leases, and records the time in the log
    passwords         hashes and checks passwords: at most one thread for every two CPUs

These threads take the lock only to hand over a request or a result:

    main              starts and stops the node
    snapshot          saves snapshots, deletes old files
    budget            measures the memory and the disk; returns freed memory to the system
    checks            hashes the state, and checks the files
    directory         checks that the data directory is still at its path, and has all its files
    transfer          sends a snapshot: at most 2 at a time
    install           receives a snapshot
    rates             wakes the workers of a queue when its rate allows the next job
    backup            sends backups, two at a time

These threads never take the lock:

    acceptor          accepts connections; reads heartbeats, votes, requests to confirm a leader, and the first call of
                      each connection; never waits
    write             sends data that could not be sent to a peer at once: 1 for each such stream
    responses         encodes large responses of etcd's API
    status-pool       serves `Status` calls: at most 2
    deadline-reaper   ends client calls without a deadline after `CALL_TIMEOUT`; disconnects clients that do not read
    handshakes, tls   *handshakes* performs clients' TLS handshakes. *tls* reloads certificates, and closes connections
                      that are no longer trusted
    metrics           reads the free disk space for one scrape of the metrics
    addresses         fetches the member list when a peer presents a certificate for an unknown host
    resolve           looks up a member's host name, 1 for each lookup
    observer, call    ask the members for their views and `DOCTOR`'s data, while a browser shows the cluster
    search            says for which members a slow start is waiting
    signals           waits for the signals that stop the node
    watchdog          tells systemd that the node is alive
    ready, removal    in `raftkv-etcd`, log the lines for which etcd's launchers wait. *removal* also stops a removed
                      member
    log               writes log messages: 1 for each output, while messages are queued
    log-rotation      in `raftkv-etcd`, compresses and deletes old log files
    leadership        calls `on_leadership` of a node inside a program
    supervisor        stops or restarts a node inside a program after an error
    grpcio            runs the event loop of the grpcio transport
    cancel, silence   on grpcio, cancel a call for the main thread, and wait for a call's late response

While the member is idle, *ticks*, *sorter*, *history* and *budget* do their work only once a second
(services/ticker.py).
"""
