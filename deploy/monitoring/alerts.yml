# Alerts for a raftkv cluster. Each comment says why the alert exists and how its limit was chosen; the description says
# what to do. `raftkv ADDRESS DOCTOR` looks at a cluster in more detail.
#
# critical: clients fail now, or may lose data. warning: nothing fails yet; look at it during the day.

groups:
  - name: raftkv
    rules:
      # A majority has to respond before any write or read. The failure of a node takes less than a minute to see, and a
      # restart less than that.
      - alert: RaftkvQuorumLost
        expr: sum by (job) (up{job=~"raftkv.*"}) < floor(count by (job) (up{job=~"raftkv.*"}) / 2) + 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: no majority of the members responds"
          description: >-
            The cluster serves no reads and no writes. Start the missing members; nothing that was acknowledged is lost.

      # Service discovery drops the targets of deleted pods or machines, and all other alerts then resolve. This one
      # lasts for a day, so silence it when you retire a cluster or rename its job.
      - alert: RaftkvClusterVanished
        expr: count by (job) (last_over_time(up{job=~"raftkv.*"}[1d])) unless count by (job) (up{job=~"raftkv.*"})
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: all members have vanished from Prometheus"
          description: >-
            Prometheus no longer monitors this cluster. Check that its members still exist, and then check the service
            discovery.

      # The others may have a leader: then this member is isolated from them. An election takes one or two seconds.
      - alert: RaftkvNoLeader
        expr: etcd_server_has_leader{job=~"raftkv.*"} == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has no leader"
          description: >-
            Requests to this member fail. If the alert fires for all members, the cluster has lost its quorum. If it
            fires only for this member, check the member's network and log.

      # The followers report this too, since Prometheus may not reach the leader either. A leader that can hand over
      # does so instead.
      - alert: RaftkvLeaderUnreachable
        expr: max by (job) (raftkv_leader_unreachable{job=~"raftkv.*"}) == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: the members cannot open new connections to the leader"
          description: >-
            Clients probably cannot either, and no other member can take over. Check the firewalls, and whether the
            members' host names resolve. See "Nobody can connect to the leader" in the manual.

      # A leader reports this after ten seconds without progress, for only a moment if it then steps down. The window
      # bridges the gaps while one leader after the other tries.
      - alert: RaftkvReplicationStalled
        expr: max by (job) (max_over_time(raftkv_replication_stalled{job=~"raftkv.*"}[1m])) == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: the leader's entries do not arrive at a majority, although its heartbeats do"
          description: >-
            No write can be committed. A likely cause is a wrong MTU, which drops large packets. Run `raftkv doctor`,
            and test the members' links with `ping -M do -s SIZE`, where SIZE is the interface's MTU minus 28. See
            "Entries do not arrive" in the manual.

      # Five minutes leave room for a planned restart.
      - alert: RaftkvMemberDown
        expr: up{job=~"raftkv.*"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not respond"
          description: >-
            The cluster survives fewer failures than it should. The last line of the node's log says why it has stopped.

      # A service manager restarts a killed node within seconds, often between two scrapes, so RaftkvMemberDown misses it.
      # In a planned restart the leader hands over, which does not count.
      - alert: RaftkvLeaderFailed
        expr: time() - max by (job) (max_over_time(raftkv_failover_timestamp_seconds{job=~"raftkv.*"}[10m]) > 0) < 600
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: the leader has failed, and a new one was elected"
          description: >-
            The former leader was killed, stalled or was isolated by a network partition, or all members were stopped.
            Check its log, and check the kernel's log for out-of-memory kills.

      # A follower that crashes again and again may respond to every scrape. Planned work needs one or two restarts.
      - alert: RaftkvMemberRestarts
        expr: changes(process_start_time_seconds{job=~"raftkv.*"}[30m]) > 2
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has restarted {{ $value }} times within 30 minutes"
          description: >-
            Read the node's last log lines before each restart, and check the kernel's log for out-of-memory kills.

      # Prometheus may reach a member that the leader can't reach, because of a firewall or a certificate.
      - alert: RaftkvPeerUnreachable
        expr: raftkv_peer_reachable{job=~"raftkv.*"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "the leader {{ $labels.instance }} can't reach member {{ $labels.peer }}"
          description: >-
            The member receives no writes, so it cannot help to commit them. Check the network between the leader and
            the member, and the logs of both.

      # In a quiet cluster, such a member stays below the limit of RaftkvMemberBehind for a long time.
      - alert: RaftkvPeerReplicationStalled
        expr: raftkv_peer_replication_stalled{job=~"raftkv.*"} == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "the entries of the leader {{ $labels.instance }} do not arrive at member {{ $labels.peer }}"
          description: >-
            The member receives heartbeats, but it cannot help to commit writes. A likely cause is a wrong MTU, which
            drops large packets. Test the link with `ping -M do -s SIZE`, where SIZE is the interface's MTU minus 28.
            See "Entries do not arrive" in the manual.

      # Another member leads now, so nothing else shows the fault. The member reports this for an hour.
      - alert: RaftkvLeaderResignedAfterStall
        expr: raftkv_resigned_after_stall{job=~"raftkv.*"} == 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has stepped down as the leader, because its entries did not arrive"
          description: >-
            Writes will stall again when this member next leads. A likely cause is a wrong MTU, which drops large
            packets. Test the member's links with `ping -M do -s SIZE`, where SIZE is the interface's MTU minus 28.
            See "Entries do not arrive" in the manual.

      # In normal operation a member lacks the entries of some milliseconds. One that has just started, or gets a
      # snapshot, catches up within minutes.
      - alert: RaftkvMemberBehind
        expr: raftkv_peer_behind_entries{job=~"raftkv.*"} > 1000
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "member {{ $labels.peer }} is {{ $value }} log entries behind"
          description: >-
            The member's replication lag is high, so it cannot help to commit new writes. Check its disk, CPU and
            network.

      # Each change interrupts writes for up to a second or two. A rolling restart of three members causes at most three.
      # An operator's transfers do not count. Only members that vote in one know of it.
      - alert: RaftkvManyLeaderChanges
        expr: >-
          (increase(etcd_server_leader_changes_seen_total{job=~"raftkv.*"}[15m])
          - on (job) group_left () max by (job) (increase(raftkv_operator_transfers_total{job=~"raftkv.*"}[15m]))
          or increase(etcd_server_leader_changes_seen_total{job=~"raftkv.*"}[15m])) > 4
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has seen {{ $value | humanize }} new leaders within 15 minutes"
          description: >-
            The usual cause is a disk, a machine or a network that stalls intermittently. Run `raftkv doctor` to find
            it.

      # A write waits for a sync of a majority of the disks. This is a fifth of the default ELECTION_TIMEOUT.
      - alert: RaftkvSlowDisk
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le)
          (rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~"raftkv.*"}[5m]))) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: a disk sync takes {{ $value | humanizeDuration }} (99th percentile)"
          description: >-
            If raftkv_scheduling_delay_seconds is high too, the process lacks CPU time. Otherwise move the data
            directory to a faster disk, or stop other programs from using this disk.

      # Includes the network and the disks of a majority, so it also notices what no single disk shows. For members in
      # several regions, add their round trip to the limit.
      - alert: RaftkvSlowCommits
        expr: >-
          histogram_quantile(0.99, sum by (job, le)
          (rate(raftkv_commit_duration_seconds_bucket{job=~"raftkv.*"}[5m]))) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: a commit takes {{ $value | humanizeDuration }} (99th percentile)"
          description: >-
            If RaftkvSlowDisk is not firing, check the network latency between the members and the leader's CPU usage.

      # After the expiry, no new connection succeeds. The nodes report a later threshold for short-lived certificates.
      - alert: RaftkvCertificateEnds
        expr: >-
          raftkv_certificate_expiry_timestamp_seconds{job=~"raftkv.*"} - time() < 30 * 86400
          unless ignoring (level) raftkv_certificate_threshold_timestamp_seconds{job=~"raftkv.*", level="warning"} > time()
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: {{ $labels.certificate }} expires in {{ $value | humanizeDuration }}"
          description: >-
            Renew the certificate; see "Certificates" in the manual. The node reloads the files automatically.

      - alert: RaftkvClientCertificateEnds
        expr: >-
          min by (job) (
            raftkv_client_certificate_expiry_timestamp_seconds{job=~"raftkv.*"} unless ignoring (level)
            raftkv_client_certificate_threshold_timestamp_seconds{job=~"raftkv.*", level="warning"} > time()
          ) - time() < 30 * 86400
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: a client's certificate expires in {{ $value | humanizeDuration }}"
          description: >-
            Run `raftkv doctor` as the administrator to identify the client. Renew its profile, and copy the profile to
            the client's machine.

      # At the limit, all writes that need more space are refused. A fifth of it leaves time to delete keys.
      - alert: RaftkvStateNearlyFull
        expr: >-
          raftkv_state_bytes{job=~"raftkv.*"} > 0.8 * etcd_server_quota_backend_bytes{job=~"raftkv.*"}
          and etcd_server_quota_backend_bytes{job=~"raftkv.*"} > 0
          unless on (job) raftkv_state_limited_by
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: keys and values take {{ $value | humanize1024 }}B, over 80% of the limit"
          description: >-
            Find what takes the space with `raftkv USAGE`. Delete keys, give a prefix a quota, or raise
            MAX_STATE_BYTES on all members if they have the memory.

      # The same, if the machines have no room for a higher limit. Only the leader has the second metric.
      - alert: RaftkvStateNearlyFillsMachines
        expr: >-
          max by (job, resource) (raftkv_state_limited_by{job=~"raftkv.*"}) * on (job) group_left ()
          max by (job) (raftkv_state_bytes / (etcd_server_quota_backend_bytes > 0)) > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $labels.job }}: keys and values take {{ $value | humanizePercentage }} of what fits the members'
            {{ $labels.resource }}
          description: >-
            Find what takes the space with `raftkv USAGE`. Delete keys, give a prefix a quota, or give the members
            more of that resource. `raftkv DOCTOR` names the members.

      # The limits follow a majority, so a smaller member may run out of memory or disk space.
      - alert: RaftkvMemberTooSmall
        expr: max by (job, member, resource) (raftkv_member_too_small{job=~"raftkv.*"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: the {{ $labels.resource }} of member {{ $labels.member }} is too small for the data"
          description: >-
            Give the member more of that resource, or delete keys. Otherwise it may stop.

      # An evicting prefix is meant to be full, so only the keys that it can't evict count.
      - alert: RaftkvQuotaNearlyFull
        expr: >-
          max by (job, prefix)
          (raftkv_quota_kept_bytes{job=~"raftkv.*"} / raftkv_quota_limit_bytes{job=~"raftkv.*"}) > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.prefix }} takes {{ $value | humanizePercentage }} of its quota"
          description: >-
            At the quota, writes to this prefix are refused. Delete keys, or raise the limit with `raftkv QUOTA`.

      # The minimum, since a member that replays its log counts old refusals again.
      - alert: RaftkvQuotaRefusesWrites
        expr: min by (job, prefix) (increase(raftkv_quota_refused_writes_total{job=~"raftkv.*"}[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: the quota of {{ $labels.prefix }} refuses writes"
          description: >-
            Find what takes the space with `raftkv USAGE`. Delete keys, or raise the limit with `raftkv QUOTA`.

      - alert: RaftkvEvictsTooSoon
        expr: >-
          min by (job, prefix) (60 * rate(raftkv_quota_evicted_keys_total{job=~"raftkv.*"}[5m])
          / raftkv_quota_keys{job=~"raftkv.*"}) > 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: the keys of {{ $labels.prefix }} are evicted within a minute"
          description: >-
            The cache is too small to be of much use. Raise its quota, or cache less.

      # NOSPACE and CORRUPT stop the writes of etcd's clients until an operator clears the alarm.
      - alert: RaftkvAlarm
        expr: raftkv_alarm{job=~"raftkv.*"} == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: the alarm {{ $labels.alarm }} is raised"
          description: >-
            Fix the cause, then run raftkv alarm disarm.

      # The member stops by itself, so the others report it. It may hold the only copy of a write.
      - alert: RaftkvStateDiffers
        expr: max by (job, peer) (raftkv_peer_state_differs{job=~"raftkv.*"}) == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: the state of member {{ $labels.peer }} differs from that of the majority"
          description: >-
            Read the last line of the member's log, and inspect its data, which may hold the only copy of a write. Then
            move its data directory aside, and start the member.

      # The response to a read depends on the member. The alarm CORRUPT follows unless a majority decides.
      - alert: RaftkvStateDisputed
        expr: max by (job) (raftkv_state_disputed{job=~"raftkv.*"}) == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: the members' states differ, and no majority agrees"
          description: >-
            Start the members that are down, so that a majority can decide which state is correct. If all members are
            running, follow the advice of `raftkv doctor`.

      # Each cluster may acknowledge writes that the other lacks. A member that gives way by itself does so in seconds.
      - alert: RaftkvTwoClusters
        expr: max by (job) (raftkv_peers_in_other_cluster{job=~"raftkv.*"}) > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: another cluster runs at the address of a member"
          description: >-
            Clients may reach either cluster. Run DOCTOR, and keep one of them, as "Two clusters" in the manual says.

      # The member replaces the file by itself, but its disk may be failing.
      - alert: RaftkvFileDamaged
        expr: increase(raftkv_damaged_files_total{job=~"raftkv.*"}[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: a file of the data directory was damaged"
          description: >-
            Check the disk, and replace it if this recurs. The node's log names the file.

      # A node stops when it can't write. Beside the log there must be room for a new snapshot.
      - alert: RaftkvDiskNearlyFull
        expr: raftkv_disk_free_bytes{job=~"raftkv.*"} < 0.1 * raftkv_disk_size_bytes{job=~"raftkv.*"}
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: only {{ $value | humanize1024 }}B are free on the disk of the data directory"
          description: >-
            Free some space. If the disk fills up, the node stops, and you can start it only after you have made space.

      # Without snapshots the log grows until the disk is full, and a restart takes longer each time.
      - alert: RaftkvSnapshotsFail
        expr: increase(raftkv_snapshot_failures_total{job=~"raftkv.*"}[30m]) > 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot save snapshots"
          description: >-
            The disk is full or failing. The node's log has the reason ("could not save its state").

      # The node refuses what it has no room for. Clients of the library try again, so users see only slowness.
      - alert: RaftkvOverloaded
        expr: >-
          sum by (job, instance) (rate({__name__=~"grpc_server_handled_total|raftkv_stream_requests_refused_total",
          job=~"raftkv.*", grpc_code="ResourceExhausted"}[5m])) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses {{ $value | humanize }} calls a second"
          description: >-
            The node has too many calls in progress or too much pending data, or the store is full. The error that
            clients receive names the setting for that limit.

      # The other limits only slow clients down for a moment.
      - alert: RaftkvLimitNear
        expr: >-
          raftkv_limit_used{job=~"raftkv.*", limit=~"leases|watches|.*_streams|connections.*"}
          / (raftkv_limit_max{job=~"raftkv.*"} > 0) > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its limit of {{ $labels.limit }}"
          description: >-
            At 100%, the node refuses requests that need more of this resource. `raftkv doctor` names the setting to
            raise.

      # Each connection needs a descriptor, and so do files. Without any, new clients are refused.
      - alert: RaftkvFewDescriptorsLeft
        expr: process_open_fds{job=~"raftkv.*"} > 0.8 * process_max_fds{job=~"raftkv.*"}
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} open files and connections, over 80% of the limit"
          description: >-
            Find out which clients open so many connections, or raise the hard limit (ulimit -Hn).

      # A half upgraded cluster works, but members of different protocols may not form a majority together.
      - alert: RaftkvVersionsDiffer
        expr: count by (job) (count by (job, version) (raftkv_build_info{job=~"raftkv.*"})) > 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: the members run {{ $value }} different versions"
          description: >-
            Finish the upgrade.

      # Such an error affects only one call, so nobody else may notice it.
      - alert: RaftkvInternalErrors
        expr: increase(raftkv_internal_errors_total{job=~"raftkv.*"}[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: calls have failed because of a bug"
          description: >-
            Report it with the lines of the node's log that contain "a call has failed".

      # Workers that keep up take a job within seconds. Raise the threshold for queues that are meant to have a backlog.
      # A queue that is at one of its own limits does not lack workers.
      - alert: RaftkvJobsWait
        expr: >-
          max by (job, queue) (raftkv_queue_oldest_age_seconds{job=~"raftkv.*"}) > 900
          unless max by (job, queue) (raftkv_queue_at_limit{job=~"raftkv.*", queue!="(others)"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: a job has waited for {{ $value | humanizeDuration }} in {{ $labels.queue }}"
          description: >-
            The queue has no workers or too few, or one job blocks the others of its ordering key. `raftkv doctor`
            names such a job, and the command QUEUES shows how many jobs are running.

      # A backlog takes memory on every member. One that is shrinking needs no operator, and a pause is deliberate.
      - alert: RaftkvQueueGrows
        expr: >-
          max by (job, queue) (raftkv_queue_jobs{job=~"raftkv.*", state="waiting"}) > 10000
          and max by (job, queue) (delta(raftkv_queue_jobs{job=~"raftkv.*", state="waiting"}[5m])) > 0
          unless max by (job, queue) (raftkv_queue_paused{job=~"raftkv.*", queue!="(others)"}) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} jobs wait in {{ $labels.queue }}, and their number grows"
          description: >-
            Slow the producers down, or start more workers. If the command QUEUES shows limits, these may have to be
            raised instead. A quota keeps the queue from filling the store.

      # A failed job has used up its attempts, and stays until somebody retries or deletes it.
      - alert: RaftkvJobsFailed
        expr: max by (job, queue) (raftkv_queue_jobs{job=~"raftkv.*", state="failed"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} jobs of {{ $labels.queue }} have failed"
          description: >-
            The command FAILED shows them. Fix the cause, and then run RETRY.

      # An expired job was never done. Celery's events and replies expire in ordinary use, and do not count. increase()
      # would also count what a restarted member replays from its log.
      - alert: RaftkvJobsExpired
        expr: >-
          max by (job) (raftkv_expired_jobs_total{job=~"raftkv.*"} - raftkv_expired_jobs_total offset 10m > 0
          unless raftkv_expired_jobs_total - raftkv_expired_jobs_total offset 10m
          <= raftkv_expired_control_messages_total - raftkv_expired_control_messages_total offset 10m)
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} jobs have expired within ten minutes"
          description: >-
            Their queue has too few workers, or limits that are too low. `raftkv doctor` names the queue.

      # Restarts of workers cost a job an attempt or two. Raise the limit for queues whose workers retry for long.
      - alert: RaftkvJobKeepsReturning
        expr: max by (job, queue) (raftkv_queue_most_attempts{job=~"raftkv.*"}) >= 10
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: a job of {{ $labels.queue }} has had {{ $value }} attempts"
          description: >-
            The job fails on every attempt, or crashes its worker. `raftkv doctor` names the job and the worker.

      # A worker that hangs still renews its lease, so its job never returns. Raise the limit for queues with longer
      # tasks.
      - alert: RaftkvJobHeldLong
        expr: max by (job, queue) (raftkv_queue_longest_hold_seconds{job=~"raftkv.*"}) > 900
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: a job of {{ $labels.queue }} has run for {{ $value | humanizeDuration }}"
          description: >-
            The command DOCTOR names the process that holds it, and says what to do if it hangs.

      # Only a lock for which another client waits counts. For a standby that is meant to wait, use an election.
      - alert: RaftkvLockHeldLong
        expr: max by (job) (raftkv_lock_longest_hold_seconds{job=~"raftkv.*"}) > 900
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: an awaited lock, or a schedule's run, has lasted {{ $value | humanizeDuration }}"
          description: >-
            The command DOCTOR names the lock or the schedule, and says what to do if its process hangs.

      # The alert ends when a run succeeds, or when the schedule's record is deleted.
      - alert: RaftkvScheduleFailed
        expr: max by (job, schedule) (raftkv_schedule_last_run_failed{job=~"raftkv.*"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: the last run of the schedule {{ $labels.schedule }} has failed, or was lost or missed"
          description: >-
            The command SCHEDULES shows the exception, and the process whose log has the details.

      - alert: RaftkvScheduleOverdue
        expr: max by (job, schedule) (raftkv_schedule_overdue_seconds{job=~"raftkv.*"}) > 300
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: the schedule {{ $labels.schedule }} is {{ $value | humanizeDuration }} late"
          description: >-
            No process runs the schedule, or its last run has not ended. `raftkv doctor` says which, and prints the
            command that forgets a retired schedule.

      # A few denials are a person's typing errors.
      - alert: RaftkvCallsDenied
        expr: sum by (job) (increase(raftkv_denied_operations_total{job=~"raftkv.*"}[10m])) >= 10
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: {{ $value | humanize }} operations were denied within ten minutes"
          description: >-
            A program uses a wrong prefix or password, or has lost a permission. `raftkv clients` names the program.

      # The time comes from BACKUP --metrics or from kube-state-metrics, since a node can't know whether a backup has
      # reached the disk. The limit is for hourly backups, and lets two of them fail.
      - alert: RaftkvBackupOld
        expr: >-
          time() - (raftkv_backup_timestamp_seconds or kube_cronjob_status_last_successful_time{cronjob="kv-backup"})
          > 3 * 3600
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "the last backup is {{ $value | humanizeDuration }} old"
          description: >-
            Look at the log of raftkv-backup.service, or of the CronJob kv-backup.

      # A backup that has never worked has no age.
      - alert: RaftkvNoBackup
        expr: absent(raftkv_backup_timestamp_seconds or kube_cronjob_status_last_successful_time{cronjob="kv-backup"})
        for: 6h
        labels: { severity: warning }
        annotations:
          summary: "no successful backup has been reported"
          description: >-
            Set up backups, as "Make backups regularly" in the manual says.
