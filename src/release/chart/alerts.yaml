# Alert rules for Prometheus. etcd's rules are not needed.
#
# The members of a cluster share the labels cluster, namespace and job, of which the first two may be absent.
# No rule reads the series "up", because a pod that is Pending or deleted has none.
# Every RaftKV process has raftkv_connections, so "and raftkv_connections" leaves out a real etcd.
groups:
  - name: raftkv
    rules:
      # The leader reports each current member, so a removed member raises no alert.
      - alert: RaftKVMemberDown
        expr: >-
          max by (cluster, namespace, job, Remote)
          (etcd_network_active_peers == 0 and ignoring (Local, Remote) raftkv_connections)
        for: 3m
        labels: { severity: critical }
        annotations:
          description: >-
            The leader of {{ $labels.job }} cannot reach member {{ $labels.Remote }}
            {{- with printf "last_over_time(etcd_server_id{namespace=%q,job=%q,server_id=%q}[1d])" $labels.namespace $labels.job $labels.Remote | query }}
            ({{ first . | label "instance" }}){{ end }}. Run raftkv check.
      - alert: RaftKVNoMajority
        expr: etcd_server_has_leader == 0 and raftkv_connections
        for: 1m
        labels: { severity: critical }
        annotations:
          description: "{{ $labels.instance }} has no leader: a majority is down, or cut off from it. Run raftkv check."
      # Without a running member, no metric reports the lost majority.
      - alert: RaftKVAllMembersDown
        expr: >-
          group by (cluster, namespace, job) (last_over_time(raftkv_index_bytes[7d]))
          unless on (cluster, namespace, job) etcd_server_has_leader
        for: 1m
        labels: { severity: critical }
        annotations:
          description: "No member of {{ $labels.job }} responds. Start the members, or check the network."
      # For a cluster that RaftKVAllMembersDown has never seen, or has forgotten.
      - alert: RaftKVNoMetrics
        expr: absent_over_time(raftkv_index_bytes[7d])
        for: 15m
        labels: { severity: warning }
        annotations:
          description: "Prometheus has no metrics of a running member. Start the members, or check the scrape configuration."
      - alert: RaftKVMemberNotScraped
        expr: >-
          max by (cluster, namespace, job, Remote)
          (etcd_network_active_peers == 1 and ignoring (Local, Remote) raftkv_connections)
          unless on (cluster, namespace, job, Remote) label_replace(etcd_server_id, "Remote", "$1", "server_id", "(.*)")
        for: 10m
        labels: { severity: warning }
        annotations:
          description: "Member {{ $labels.Remote }} of {{ $labels.job }} runs, but Prometheus has no metrics of it. Check the scrape configuration."
      - alert: RaftKVMemberCrashing
        expr: raftkv_recent_crashes >= 3 and time() - process_start_time_seconds < 3600
        labels: { severity: warning }
        annotations:
          description: "{{ $labels.instance }} has crashed {{ $value }} times within a day. Read its log, and check its memory limit."
      # Members are scraped at different moments. Without the offset, a busy cluster would seem to lag.
      - alert: RaftKVMemberBehind
        expr: >-
          max by (cluster, namespace, job) (etcd_server_proposals_applied_total offset 2m)
          - on (cluster, namespace, job) group_right () etcd_server_proposals_applied_total > 10000
          and raftkv_connections
        for: 10m
        labels: { severity: warning }
        annotations:
          description: "{{ $labels.instance }} lags behind the other members. Check its disk, CPU and network."
      # The limit stands for three failovers, because increase() extrapolates. Transfers, as in a rollout, do not count.
      - alert: RaftKVFrequentElections
        expr: sum by (cluster, namespace, job) (increase(raftkv_failovers_total[15m])) > 2.5
        labels: { severity: warning }
        annotations:
          description: "{{ $labels.job }} has lost its leader repeatedly within 15 minutes. raftkv events shows the causes."
      - alert: RaftKVLinkSlow
        expr: >-
          rate(etcd_network_peer_round_trip_time_seconds_sum[5m]) / rate(etcd_network_peer_round_trip_time_seconds_count[5m])
          - raftkv_peer_distance_seconds > 0.15
        for: 10m
        labels: { severity: warning }
        annotations:
          description: "Heartbeats from {{ $labels.instance }} to member {{ $labels.To }} take over 150 ms longer than the distance explains. Check the network, and the load of both."
      # The wait is longer than the window, so that one burst of errors raises no alert.
      - alert: RaftKVCallsFailing
        expr: rate(raftkv_calls_failed_total[5m]) / rate(raftkv_calls_total[5m]) > 0.05
        for: 10m
        labels: { severity: critical }
        annotations:
          description: "{{ $value | humanizePercentage }} of the {{ $labels.kind }} calls at {{ $labels.instance }} fail. Run raftkv check."
      - alert: RaftKVCallsSlow
        expr: >-
          histogram_quantile(0.99, sum without (grpc_method)
          (rate(grpc_server_handling_seconds_bucket{grpc_service="etcdserverpb.KV",grpc_type="unary",grpc_method!="Compact"}[5m]))) > 1
          and ignoring (grpc_service, grpc_type) raftkv_connections
        for: 10m
        labels: { severity: warning }
        annotations:
          description: "Over 1 % of the reads and writes at {{ $labels.instance }} take more than a second. Its log lists the slow calls."
      # Without a quota, this share is that of the disk, which RaftKVDiskAlmostFull reports.
      - alert: RaftKVQuotaAlmostFull
        expr: >-
          etcd_mvcc_db_total_size_in_bytes / etcd_server_quota_backend_bytes >= 0.9 and raftkv_connections
          unless raftkv_segment_bytes / (raftkv_segment_bytes + raftkv_disk_free_bytes) >= 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          description: "{{ $labels.instance }} uses 90 % of its quota. Delete keys and run raftkv compact, or raise the quota."
      - alert: RaftKVQuotaExceeded
        expr: max by (cluster, namespace, job) (raftkv_alarm{type="NOSPACE"}) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          description: "The alarm NOSPACE blocks writes to {{ $labels.job }}. Free space, and run raftkv alarm disarm. See raftkv check."
      - alert: RaftKVCorrupt
        expr: max by (cluster, namespace, job) (raftkv_alarm{type="CORRUPT"}) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          description: "The alarm CORRUPT blocks writes to {{ $labels.job }}. Run raftkv check."
      - alert: RaftKVValuesDamaged
        expr: raftkv_damaged_values > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          description: "{{ $labels.instance }} has damaged values that it could not repair. Run raftkv check."
      # A repair during a start comes before the first scrape, so it may show no increase. Rebuilds are counted across starts.
      - alert: RaftKVDamageRepaired
        expr: >-
          sum without (kind) (increase(raftkv_repairs_total[1h])) > 0
          or (sum without (kind) (raftkv_repairs_total{kind!="rebuild"}) > 0 and time() - process_start_time_seconds < 3600)
        labels: { severity: warning }
        annotations:
          description: "{{ $labels.instance }} has repaired damage in its files. Read its log, and check its disk."
      - alert: RaftKVBackupBehind
        expr: raftkv_backup_lag_seconds > 60
        for: 5m
        labels: { severity: warning }
        annotations:
          description: "The archive lacks writes that {{ $labels.instance }} has. Start raftkv backup run, or read its log."
      - alert: RaftKVBackupFailing
        expr: raftkv_backup_healthy == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          description: "An archive of {{ $labels.instance }} has no agent, is behind or is not proven. Run raftkv check."
      - alert: RaftKVCertificateExpires
        expr: raftkv_certificate_expiry_timestamp_seconds - time() < raftkv_certificate_warning_seconds
        labels: { severity: warning }
        annotations:
          description: "A certificate of {{ $labels.instance }} has less than 30 days and a fifth of its lifetime left. Replace its file."
      - alert: RaftKVCertificateExpiresSoon
        expr: raftkv_certificate_expiry_timestamp_seconds - time() < raftkv_certificate_warning_seconds / 10
        labels: { severity: critical }
        annotations:
          description: "A certificate of {{ $labels.instance }} is about to expire, or has expired. Replace its file."
      - alert: RaftKVIndexAlmostFull
        expr: raftkv_index_bytes / raftkv_index_limit_bytes >= 0.95
        for: 5m
        labels: { severity: critical }
        annotations:
          description: "{{ $labels.instance }} will soon refuse new keys. Delete keys and run raftkv compact, or add memory."
      - alert: RaftKVMemoryAlmostFull
        expr: raftkv_memory_bytes / raftkv_memory_limit_bytes >= 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          description: "{{ $labels.instance }} uses 90 % of its memory. Add memory, or reduce the load."
      - alert: RaftKVManyConnections
        expr: raftkv_connections / raftkv_connections_limit >= 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          description: "{{ $labels.instance }} uses 90 % of its connections. Find the client that opens them, or raise ulimit -n."
      - alert: RaftKVConnectionsRefused
        expr: increase(raftkv_connections_refused_total[10m]) > 0
        labels: { severity: critical }
        annotations:
          description: "{{ $labels.instance }} refuses connections. Find the client that opens them, or raise ulimit -n."
      - alert: RaftKVDiskAlmostFull
        expr: raftkv_disk_free_bytes < 16 * 1024 * 1024 or raftkv_segment_bytes / (raftkv_segment_bytes + raftkv_disk_free_bytes) >= 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          description: "The disk of {{ $labels.instance }} is almost full. Delete keys and run raftkv compact, or free disk space."
      - alert: RaftKVDiskFull
        expr: raftkv_disk_full == 1 or raftkv_disk_short == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          description: "The disk of {{ $labels.instance }} is full. Delete keys and run raftkv compact, or free disk space."
      # An idle member reports one slow burst for five minutes.
      - alert: RaftKVDiskSlow
        expr: raftkv_disk_slow == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          description: "The fsyncs of {{ $labels.instance }} take over 100 ms. Stop other work on its disk, or use a faster one."
      - alert: RaftKVDiskHangs
        expr: raftkv_disk_stalled == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          description: "A write to the disk of {{ $labels.instance }} hangs. Check the disk."
      - alert: RaftKVStandbyUnhealthy
        expr: raftkv_standby_healthy == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          description: "The standby at {{ $labels.instance }} is behind, differs or is unproven. See raftkv follow status."
      - alert: RaftKVLimitReached
        expr: increase(raftkv_limit_reached_total{dry_run="false"}[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          description: "A limit delays or refuses calls at {{ $labels.instance }}. See raftkv limit list and raftkv top."
      - alert: RaftKVLogLinesDropped
        expr: increase(raftkv_log_lines_dropped_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          description: "{{ $labels.instance }} drops log lines. Check the program that reads its log."
