# Alert rules for Prometheus. Use them beside etcd's rules, which cover elections, members, slow disks, failed calls and the quota.
groups:
  - name: raftkv
    rules:
      - alert: RaftKVNoMajority
        expr: etcd_server_has_leader == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          description: "{{ $labels.instance }} has no leader: a majority is down, or cut off from it. Run raftkv check."
      # Without a running member, no metric reports the lost majority.
      - alert: RaftKVAllMembersDown
        expr: max by (job) (up and on (job, instance) last_over_time(etcd_server_has_leader[7d])) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          description: "No member of {{ $labels.job }} responds. Start the members, or check the network."
      - alert: RaftKVDamageRepaired
        expr: sum without (kind) (increase(raftkv_repairs_total[1h])) > 0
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
        expr: raftkv_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        labels: { severity: warning }
        annotations:
          description: "A certificate of {{ $labels.instance }} expires within 30 days. Replace its file."
      - alert: RaftKVCertificateExpiresSoon
        expr: raftkv_certificate_expiry_timestamp_seconds - time() < 3 * 86400
        labels: { severity: critical }
        annotations:
          description: "A certificate of {{ $labels.instance }} expires within 3 days, or has expired. Replace its file."
      - alert: RaftKVIndexAlmostFull
        expr: raftkv_index_bytes / raftkv_index_limit_bytes >= 0.95
        for: 5m
        labels: { severity: critical }
        annotations:
          description: "{{ $labels.instance }} will soon refuse new keys. Delete keys and compact, or add memory."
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
          description: "The disk of {{ $labels.instance }} is almost full. Delete keys and compact, or free disk space."
      - alert: RaftKVDiskFull
        expr: raftkv_disk_full == 1 or raftkv_disk_short == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          description: "The disk of {{ $labels.instance }} is full. Delete keys and compact, or free disk space."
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
