# Tests of alerts.yml: promtool test rules alerts_test.yml
#
# In each, only the named alert fires. Where a limit or a duration matters, it is silent before.

rule_files:
  - alerts.yml

evaluation_interval: 15s

tests:
  # A healthy cluster under load. One member restarts.
  - interval: 15s
    input_series:
      - series: 'up{job="raftkv",instance="1"}'
        values: '1x240'
      - series: 'up{job="raftkv",instance="2"}'
        values: '1x240'
      - series: 'up{job="raftkv",instance="3"}'
        values: '1x20 0x4 1x216'
      - series: 'etcd_server_has_leader{job="raftkv",instance="1"}'
        values: '1x240'
      - series: 'etcd_server_has_leader{job="raftkv",instance="2"}'
        values: '1x240'
      - series: 'raftkv_peer_reachable{job="raftkv",instance="1",peer="2"}'
        values: '1x240'
      - series: 'raftkv_peer_reachable{job="raftkv",instance="1",peer="3"}'
        values: '1x20 0x4 1x216'
      - series: 'raftkv_peer_behind_entries{job="raftkv",instance="1",peer="3"}'
        values: '12x20 5000x8 7x212'
      - series: 'etcd_server_leader_changes_seen_total{job="raftkv",instance="1"}'
        values: '1x20 3x220'
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="raftkv",instance="1",le="0.008"}'
        values: '0+100x240'
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="raftkv",instance="1",le="+Inf"}'
        values: '0+100x240'
      - series: 'raftkv_commit_duration_seconds_bucket{job="raftkv",instance="1",le="0.01"}'
        values: '0+100x240'
      - series: 'raftkv_commit_duration_seconds_bucket{job="raftkv",instance="1",le="+Inf"}'
        values: '0+100x240'
      - series: 'raftkv_state_bytes{job="raftkv",instance="1"}'
        values: '700x240'
      - series: 'etcd_server_quota_backend_bytes{job="raftkv",instance="1"}'
        values: '1000x240'
      - series: 'raftkv_alarm{job="raftkv",instance="1",alarm="NOSPACE"}'
        values: '0x240'
      - series: 'raftkv_disk_free_bytes{job="raftkv",instance="1"}'
        values: '500x240'
      - series: 'raftkv_disk_size_bytes{job="raftkv",instance="1"}'
        values: '1000x240'
      - series: 'raftkv_snapshot_failures_total{job="raftkv",instance="1"}'
        values: '0x240'
      - series: 'raftkv_internal_errors_total{job="raftkv",instance="1"}'
        values: '0x240'
      - series: 'grpc_server_handled_total{job="raftkv",instance="1",grpc_code="OK"}'
        values: '0+1000x240'
      - series: 'process_open_fds{job="raftkv",instance="1"}'
        values: '40x240'
      - series: 'process_max_fds{job="raftkv",instance="1"}'
        values: '20000x240'
      - series: 'raftkv_build_info{job="raftkv",instance="1",version="1.0"}'
        values: '1x240'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 60m
        exp_samples: []

  # The leader is killed, and is back before the next scrape.
  - interval: 15s
    input_series:
      - series: 'up{job="raftkv",instance="1"}'
        values: '1x80'
      - series: 'process_start_time_seconds{job="raftkv",instance="1"}'
        values: '0x20 307x59'
      - series: 'raftkv_failover_timestamp_seconds{job="raftkv",instance="2"}'
        values: '0x20 305x59'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m15s
        exp_samples:
          - { labels: '{alertname="RaftkvLeaderFailed"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 16m
        exp_samples: []

  # A follower crashes every few minutes.
  - interval: 1m
    input_series:
      - series: 'process_start_time_seconds{job="raftkv",instance="1"}'
        values: '0x4 290x4 590x4 890x4'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - { labels: '{alertname="RaftkvMemberRestarts"}', value: 1 }

  # Two of three members are gone.
  - interval: 15s
    input_series:
      - series: 'up{job="raftkv",instance="1"}'
        values: '1x20'
      - series: 'up{job="raftkv",instance="2"}'
        values: '0x20'
      - series: 'up{job="raftkv",instance="3"}'
        values: '0x20'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 90s
        exp_samples:
          - { labels: '{alertname="RaftkvQuorumLost"}', value: 1 }

  # One of two members is gone, which is no majority either.
  - interval: 15s
    input_series:
      - series: 'up{job="raftkv",instance="1"}'
        values: '1x20'
      - series: 'up{job="raftkv",instance="2"}'
        values: '0x20'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 90s
        exp_samples:
          - { labels: '{alertname="RaftkvQuorumLost"}', value: 1 }

  # A member is cut off from the others.
  - interval: 15s
    input_series:
      - series: 'etcd_server_has_leader{job="raftkv",instance="1"}'
        values: '1x20'
      - series: 'etcd_server_has_leader{job="raftkv",instance="2"}'
        values: '0x20'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15s
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="RaftkvNoLeader"}', value: 1 }

  # One of three members is gone.
  - interval: 15s
    input_series:
      - series: 'up{job="raftkv",instance="1"}'
        values: '1x40'
      - series: 'up{job="raftkv",instance="2"}'
        values: '1x40'
      - series: 'up{job="raftkv",instance="3"}'
        values: '0x40'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="RaftkvMemberDown"}', value: 1 }

  # The leader can't reach a member that Prometheus reaches.
  - interval: 15s
    input_series:
      - series: 'raftkv_peer_reachable{job="raftkv",instance="1",peer="2"}'
        values: '0x40'
      - series: 'raftkv_peer_reachable{job="raftkv",instance="1",peer="3"}'
        values: '1x40'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="RaftkvPeerUnreachable"}', value: 1 }

  # Entries do not arrive at a majority. The report has gaps while the leader changes.
  - interval: 15s
    input_series:
      - series: 'raftkv_replication_stalled{job="raftkv",instance="1"}'
        values: '0x7 1 0 0 1 0x20'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2m30s
        exp_samples:
          - { labels: '{alertname="RaftkvReplicationStalled"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: []

  # Nobody can connect to the leader. Only a follower is scraped.
  - interval: 15s
    input_series:
      - series: 'raftkv_leader_unreachable{job="raftkv",instance="2"}'
        values: '0x7 1x7 0x7'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="RaftkvLeaderUnreachable"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: []

  # Entries do not arrive at one member.
  - interval: 15s
    input_series:
      - series: 'raftkv_peer_replication_stalled{job="raftkv",instance="1",peer="2"}'
        values: '1x20'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30s
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="RaftkvPeerReplicationStalled"}', value: 1 }

  # A leader has stepped down because its entries did not arrive.
  - interval: 15s
    input_series:
      - series: 'raftkv_resigned_after_stall{job="raftkv",instance="1"}'
        values: '0x7 1x20'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="RaftkvLeaderResignedAfterStall"}', value: 1 }

  # A member does not keep up.
  - interval: 15s
    input_series:
      - series: 'raftkv_peer_behind_entries{job="raftkv",instance="1",peer="2"}'
        values: '1100+100x60'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - { labels: '{alertname="RaftkvMemberBehind"}', value: 1 }

  # The leader changes once a minute.
  - interval: 1m
    input_series:
      - series: 'etcd_server_leader_changes_seen_total{job="raftkv",instance="1"}'
        values: '1+1x30'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="RaftkvManyLeaderChanges"}', value: 1 }

  # An operator asks for the first ten changes, but not for the rest. Member 2 is a learner.
  - interval: 1m
    input_series:
      - series: 'etcd_server_leader_changes_seen_total{job="raftkv",instance="1"}'
        values: '1+1x30'
      - series: 'etcd_server_leader_changes_seen_total{job="raftkv",instance="2"}'
        values: '1+1x30'
      - series: 'raftkv_operator_transfers_total{job="raftkv",instance="1"}'
        values: '0+1x10 10x20'
      - series: 'raftkv_operator_transfers_total{job="raftkv",instance="2"}'
        values: '0x30'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="RaftkvManyLeaderChanges"}', value: 2 }

  # One sync in fifty takes longer than 128 ms.
  - interval: 15s
    input_series:
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="raftkv",instance="1",le="0.128"}'
        values: '0+98x80'
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="raftkv",instance="1",le="0.256"}'
        values: '0+100x80'
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="raftkv",instance="1",le="+Inf"}'
        values: '0+100x80'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="RaftkvSlowDisk"}', value: 1 }

  # One commit in fifty takes longer than 250 ms.
  - interval: 15s
    input_series:
      - series: 'raftkv_commit_duration_seconds_bucket{job="raftkv",instance="1",le="0.25"}'
        values: '0+98x80'
      - series: 'raftkv_commit_duration_seconds_bucket{job="raftkv",instance="1",le="0.5"}'
        values: '0+100x80'
      - series: 'raftkv_commit_duration_seconds_bucket{job="raftkv",instance="1",le="+Inf"}'
        values: '0+100x80'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="RaftkvSlowCommits"}', value: 1 }

  # Keys and values take more than four fifths of the limit.
  - interval: 15s
    input_series:
      - series: 'raftkv_state_bytes{job="raftkv",instance="1"}'
        values: '801x40'
      - series: 'etcd_server_quota_backend_bytes{job="raftkv",instance="1"}'
        values: '1000x40'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="RaftkvStateNearlyFull"}', value: 1 }

  # The memory of the members limits the store, so raising MAX_STATE_BYTES is not advised.
  - interval: 15s
    input_series:
      - series: 'raftkv_state_bytes{job="raftkv",instance="1"}'
        values: '801x40'
      - series: 'etcd_server_quota_backend_bytes{job="raftkv",instance="1"}'
        values: '1000x40'
      - series: 'raftkv_state_bytes{job="raftkv",instance="2"}'
        values: '801x40'
      - series: 'etcd_server_quota_backend_bytes{job="raftkv",instance="2"}'
        values: '1000x40'
      - series: 'raftkv_state_limited_by{job="raftkv",instance="1",member="1",resource="memory"}'
        values: '1x40'
      - series: 'raftkv_state_limited_by{job="raftkv",instance="1",member="2",resource="memory"}'
        values: '1x40'
    promql_expr_test:
      - expr: count by (alertname, resource) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="RaftkvStateNearlyFillsMachines",resource="memory"}', value: 1 }

  # One member is too small for the data.
  - interval: 15s
    input_series:
      - series: 'raftkv_member_too_small{job="raftkv",instance="1",member="3",resource="disk"}'
        values: '1x40'
    promql_expr_test:
      - expr: count by (alertname, member, resource) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="RaftkvMemberTooSmall",member="3",resource="disk"}', value: 1 }

  # There is no limit.
  - interval: 15s
    input_series:
      - series: 'raftkv_state_bytes{job="raftkv",instance="1"}'
        values: '801x40'
      - series: 'etcd_server_quota_backend_bytes{job="raftkv",instance="1"}'
        values: '0x40'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: []

  # An alarm is raised.
  - interval: 15s
    input_series:
      - series: 'raftkv_alarm{job="raftkv",instance="1",alarm="NOSPACE"}'
        values: '0x4 1x4'
      - series: 'raftkv_alarm{job="raftkv",instance="1",alarm="CORRUPT"}'
        values: '0x8'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30s
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 90s
        exp_samples:
          - { labels: '{alertname="RaftkvAlarm"}', value: 1 }

  # A member's state differs.
  - interval: 15s
    input_series:
      - series: 'raftkv_peer_state_differs{job="raftkv",instance="1",peer="2"}'
        values: '_x4 1x6'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30s
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="RaftkvStateDiffers"}', value: 1 }

  # No majority has the same state.
  - interval: 15s
    input_series:
      - series: 'raftkv_state_disputed{job="raftkv",instance="1"}'
        values: '0x4 1x6'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30s
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="RaftkvStateDisputed"}', value: 1 }

  # Another cluster has a member's address.
  - interval: 15s
    input_series:
      - series: 'raftkv_peers_in_other_cluster{job="raftkv",instance="1"}'
        values: '0x4 1x6'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 150s
        exp_samples:
          - { labels: '{alertname="RaftkvTwoClusters"}', value: 1 }

  # A file is damaged.
  - interval: 15s
    input_series:
      - series: 'raftkv_damaged_files_total{job="raftkv",instance="1"}'
        values: '0x4 1x6'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30s
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="RaftkvFileDamaged"}', value: 1 }

  # A certificate ends soon, another one later.
  - interval: 15s
    input_series:
      - series: 'raftkv_certificate_expiry_timestamp_seconds{job="raftkv",instance="1",certificate="TLS_CERT"}'
        values: '2592000x8'
      - series: 'raftkv_certificate_expiry_timestamp_seconds{job="raftkv",instance="1",certificate="TLS_CA"}'
        values: '2600000x8'
      - series: 'raftkv_client_certificate_expiry_timestamp_seconds{job="raftkv",instance="1"}'
        values: '2592000x8'
      - series: 'raftkv_client_certificate_expiry_timestamp_seconds{job="raftkv",instance="2"}'
        values: '2600000x8'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="RaftkvCertificateEnds"}', value: 1 }
          - { labels: '{alertname="RaftkvClientCertificateEnds"}', value: 1 }

  # Certificates of one hour cause no alert before their last quarter.
  - interval: 15s
    input_series:
      - series: 'raftkv_certificate_expiry_timestamp_seconds{job="raftkv",instance="1",certificate="TLS_CERT"}'
        values: '3600x200'
      - series: 'raftkv_certificate_threshold_timestamp_seconds{job="raftkv",instance="1",certificate="TLS_CERT",level="warning"}'
        values: '2700x200'
      - series: 'raftkv_certificate_threshold_timestamp_seconds{job="raftkv",instance="1",certificate="TLS_CERT",level="critical"}'
        values: '3570x200'
      - series: 'raftkv_client_certificate_expiry_timestamp_seconds{job="raftkv",instance="1"}'
        values: '3600x200'
      - series: 'raftkv_client_certificate_threshold_timestamp_seconds{job="raftkv",instance="1",level="warning"}'
        values: '2700x200'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 44m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 46m
        exp_samples:
          - { labels: '{alertname="RaftkvCertificateEnds"}', value: 1 }
          - { labels: '{alertname="RaftkvClientCertificateEnds"}', value: 1 }

  # The disk is nearly full.
  - interval: 15s
    input_series:
      - series: 'raftkv_disk_free_bytes{job="raftkv",instance="1"}'
        values: '99x40'
      - series: 'raftkv_disk_size_bytes{job="raftkv",instance="1"}'
        values: '1000x40'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="RaftkvDiskNearlyFull"}', value: 1 }

  # The state can't be saved, again and again.
  - interval: 15s
    input_series:
      - series: 'raftkv_snapshot_failures_total{job="raftkv",instance="1"}'
        values: '0x20 1x20 2x20 3x20'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - { labels: '{alertname="RaftkvSnapshotsFail"}', value: 1 }

  # Calls are refused, through both interfaces.
  - interval: 15s
    input_series:
      - series: 'grpc_server_handled_total{job="raftkv",instance="1",grpc_code="ResourceExhausted",grpc_method="Put"}'
        values: '0+10x60'
      - series: 'raftkv_stream_requests_refused_total{job="raftkv",instance="1",grpc_code="ResourceExhausted"}'
        values: '0+10x60'
      - series: 'raftkv_stream_requests_refused_total{job="raftkv",instance="1",grpc_code="FailedPrecondition"}'
        values: '0+99x60'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="RaftkvOverloaded"}', value: 1 }

  # Nearly all watches are in use. Leases have no limit.
  - interval: 15s
    input_series:
      - series: 'raftkv_limit_used{job="raftkv",instance="1",limit="watches"}'
        values: '90x40'
      - series: 'raftkv_limit_max{job="raftkv",instance="1",limit="watches"}'
        values: '100x40'
      - series: 'raftkv_limit_used{job="raftkv",instance="1",limit="leases"}'
        values: '90x40'
      - series: 'raftkv_limit_max{job="raftkv",instance="1",limit="leases"}'
        values: '0x40'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="RaftkvLimitNear"}', value: 1 }

  # Nearly all descriptors are in use.
  - interval: 15s
    input_series:
      - series: 'process_open_fds{job="raftkv",instance="1"}'
        values: '900x40'
      - series: 'process_max_fds{job="raftkv",instance="1"}'
        values: '1024x40'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="RaftkvFewDescriptorsLeft"}', value: 1 }

  # One quota fills up and refuses writes. Two caches evict, one of them too fast.
  - interval: 1m
    input_series:
      - series: 'raftkv_quota_kept_bytes{job="raftkv",instance="1",prefix="results/"}'
        values: '80x9 100x20'
      - series: 'raftkv_quota_limit_bytes{job="raftkv",instance="1",prefix="results/"}'
        values: '100x30'
      - series: 'raftkv_quota_refused_writes_total{job="raftkv",instance="1",prefix="results/"}'
        values: '0x9 1+1x20'
      - series: 'raftkv_quota_keys{job="raftkv",instance="1",prefix="small/"}'
        values: '100x30'
      - series: 'raftkv_quota_evicted_keys_total{job="raftkv",instance="1",prefix="small/"}'
        values: '0+200x30'
      - series: 'raftkv_quota_keys{job="raftkv",instance="1",prefix="large/"}'
        values: '1000x30'
      - series: 'raftkv_quota_evicted_keys_total{job="raftkv",instance="1",prefix="large/"}'
        values: '0+200x30'
    promql_expr_test:
      - expr: count by (alertname, prefix) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (alertname, prefix) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - { labels: '{alertname="RaftkvQuotaNearlyFull",prefix="results/"}', value: 1 }
          - { labels: '{alertname="RaftkvQuotaRefusesWrites",prefix="results/"}', value: 1 }
          - { labels: '{alertname="RaftkvEvictsTooSoon",prefix="small/"}', value: 1 }

  # An upgrade was not finished.
  - interval: 1m
    input_series:
      - series: 'raftkv_build_info{job="raftkv",instance="1",version="1.0"}'
        values: '1x70'
      - series: 'raftkv_build_info{job="raftkv",instance="2",version="1.1"}'
        values: '1x70'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 59m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 61m
        exp_samples:
          - { labels: '{alertname="RaftkvVersionsDiffer"}', value: 1 }

  # A call has failed because of a bug.
  - interval: 15s
    input_series:
      - series: 'raftkv_internal_errors_total{job="raftkv",instance="1"}'
        values: '0x8 1x8'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="RaftkvInternalErrors"}', value: 1 }

  # A queue has no workers.
  - interval: 1m
    input_series:
      - series: 'raftkv_queue_oldest_age_seconds{job="raftkv",queue="mail"}'
        values: '0+60x30'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 19m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 22m
        exp_samples:
          - { labels: '{alertname="RaftkvJobsWait"}', value: 1 }

  # A queue is at its limit, and then loses its workers.
  - interval: 1m
    input_series:
      - series: 'raftkv_queue_oldest_age_seconds{job="raftkv",queue="mail"}'
        values: '0+60x40'
      - series: 'raftkv_queue_at_limit{job="raftkv",queue="mail"}'
        values: '1x30 0x10'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 38m
        exp_samples:
          - { labels: '{alertname="RaftkvJobsWait"}', value: 1 }

  # A backlog shrinks, and then grows.
  - interval: 1m
    input_series:
      - series: 'raftkv_queue_jobs{job="raftkv",queue="mail",state="waiting"}'
        values: '50000-100x15 50000+100x15'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 29m
        exp_samples:
          - { labels: '{alertname="RaftkvQueueGrows"}', value: 1 }

  # The backlog of a paused queue grows.
  - interval: 1m
    input_series:
      - series: 'raftkv_queue_jobs{job="raftkv",queue="mail",state="waiting"}'
        values: '20000+100x30'
      - series: 'raftkv_queue_paused{job="raftkv",queue="mail"}'
        values: '1x30'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 29m
        exp_samples: []

  # A job has failed.
  - interval: 1m
    input_series:
      - series: 'raftkv_queue_jobs{job="raftkv",queue="mail",state="failed"}'
        values: '0x5 1x10'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="RaftkvJobsFailed"}', value: 1 }

  # One of two clusters vanishes from service discovery.
  - interval: 1m
    input_series:
      - series: 'up{job="raftkv-a"}'
        values: '1x10 stale'
      - series: 'up{job="raftkv-b"}'
        values: '1x60'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 50m
        exp_samples:
          - { labels: '{alertname="RaftkvClusterVanished"}', value: 1 }

  # Events of Celery expire, a member restarts and replays fewer jobs, and then jobs expire.
  - interval: 1m
    input_series:
      - series: 'raftkv_expired_jobs_total{job="raftkv"}'
        values: '50+1x19 30x19 31x10'
      - series: 'raftkv_expired_control_messages_total{job="raftkv"}'
        values: '0+1x19 19x30'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 43m
        exp_samples:
          - { labels: '{alertname="RaftkvJobsExpired"}', value: 1 }

  # A task crashes its worker again and again.
  - interval: 1m
    input_series:
      - series: 'raftkv_queue_most_attempts{job="raftkv",queue="mail"}'
        values: '0+1x15'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="RaftkvJobKeepsReturning"}', value: 1 }

  # A worker hangs.
  - interval: 1m
    input_series:
      - series: 'raftkv_queue_longest_hold_seconds{job="raftkv",queue="mail"}'
        values: '0+60x30'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - { labels: '{alertname="RaftkvJobHeldLong"}', value: 1 }

  # The holder of a lock hangs.
  - interval: 1m
    input_series:
      - series: 'raftkv_lock_longest_hold_seconds{job="raftkv"}'
        values: '0+60x30'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 19m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 22m
        exp_samples:
          - { labels: '{alertname="RaftkvLockHeldLong"}', value: 1 }

  # A run fails, and the next one succeeds. Later, no process runs the schedule.
  - interval: 1m
    input_series:
      - series: 'raftkv_schedule_last_run_failed{job="raftkv",schedule="report"}'
        values: '0x4 1x9 0x20'
      - series: 'raftkv_schedule_overdue_seconds{job="raftkv",schedule="report"}'
        values: '0x19 120+60x15'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="RaftkvScheduleFailed"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 22m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 27m
        exp_samples:
          - { labels: '{alertname="RaftkvScheduleOverdue"}', value: 1 }

  # Somebody mistypes a key three times, and later a program has a wrong prefix.
  - interval: 1m
    input_series:
      - series: 'raftkv_denied_operations_total{job="raftkv"}'
        values: '0x10 3x10 3+20x10'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - { labels: '{alertname="RaftkvCallsDenied"}', value: 1 }

  # The timer's backups fail.
  - interval: 1m
    input_series:
      - series: 'raftkv_backup_timestamp_seconds{job="node"}'
        values: '0x200'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3h
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 198m
        exp_samples:
          - { labels: '{alertname="RaftkvBackupOld"}', value: 1 }

  # The CronJob's backups fail.
  - interval: 1m
    input_series:
      - series: 'kube_cronjob_status_last_successful_time{cronjob="kv-backup"}'
        values: '0x200'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3h
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 198m
        exp_samples:
          - { labels: '{alertname="RaftkvBackupOld"}', value: 1 }

  # Nothing makes backups.
  - interval: 1m
    input_series:
      - series: 'up{job="node"}'
        values: '1'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5h
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 361m
        exp_samples:
          - { labels: '{alertname="RaftkvNoBackup"}', value: 1 }
