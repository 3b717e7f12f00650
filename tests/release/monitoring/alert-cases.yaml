# For `promtool test rules`: each alert is silent after 15 minutes of health, and fires after 20 minutes of its fault.
rule_files: [../../../src/release/chart/alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - { series: 'raftkv_repairs_total{instance="a",kind="value"}', values: "0x20 1x30" }
    promql_expr_test:
      - {
          eval_time: 15m,
          expr: 'count(ALERTS{alertname="RaftKVDamageRepaired",alertstate="firing"})',
          exp_samples: [],
        }
      - {
          eval_time: 40m,
          expr: 'count(ALERTS{alertname="RaftKVDamageRepaired",alertstate="firing"})',
          exp_samples: [{ value: 1 }],
        }
  - interval: 1m
    input_series:
      - { series: 'raftkv_backup_lag_seconds{instance="a"}', values: "0x20 61+60x30" }
    promql_expr_test:
      - {
          eval_time: 15m,
          expr: 'count(ALERTS{alertname="RaftKVBackupBehind",alertstate="firing"})',
          exp_samples: [],
        }
      - {
          eval_time: 40m,
          expr: 'count(ALERTS{alertname="RaftKVBackupBehind",alertstate="firing"})',
          exp_samples: [{ value: 1 }],
        }
  - interval: 1m
    input_series:
      - { series: 'raftkv_certificate_expiry_timestamp_seconds{instance="a"}', values: "2593200x50" }
      - { series: 'raftkv_certificate_warning_seconds{instance="a"}', values: "2592000x50" }
    promql_expr_test:
      - {
          eval_time: 15m,
          expr: 'count(ALERTS{alertname="RaftKVCertificateExpires",alertstate="firing"})',
          exp_samples: [],
        }
      - {
          eval_time: 40m,
          expr: 'count(ALERTS{alertname="RaftKVCertificateExpires",alertstate="firing"})',
          exp_samples: [{ value: 1 }],
        }
  - interval: 1m
    input_series:
      - { series: 'raftkv_certificate_expiry_timestamp_seconds{instance="a"}', values: "260400x50" }
      - { series: 'raftkv_certificate_warning_seconds{instance="a"}', values: "2592000x50" }
    promql_expr_test:
      - {
          eval_time: 15m,
          expr: 'count(ALERTS{alertname="RaftKVCertificateExpiresSoon",alertstate="firing"})',
          exp_samples: [],
        }
      - {
          eval_time: 40m,
          expr: 'count(ALERTS{alertname="RaftKVCertificateExpiresSoon",alertstate="firing"})',
          exp_samples: [{ value: 1 }],
        }
  # A certificate of one hour.
  - interval: 1m
    input_series:
      - { series: 'raftkv_certificate_expiry_timestamp_seconds{instance="a"}', values: "3600x60" }
      - { series: 'raftkv_certificate_warning_seconds{instance="a"}', values: "720x60" }
    promql_expr_test:
      - { eval_time: 45m, expr: 'count(ALERTS{alertname=~"RaftKVCertificate.*"})', exp_samples: [] }
      - {
          eval_time: 55m,
          expr: 'count(ALERTS{alertname=~"RaftKVCertificate.*"})',
          exp_samples: [{ value: 1 }],
        }
      - {
          eval_time: 60m,
          expr: 'count(ALERTS{alertname=~"RaftKVCertificate.*"})',
          exp_samples: [{ value: 2 }],
        }
  - interval: 1m
    input_series:
      - { series: 'raftkv_index_bytes{instance="a"}', values: "91x20 96x30" }
      - { series: 'raftkv_index_limit_bytes{instance="a"}', values: "100x50" }
    promql_expr_test:
      - {
          eval_time: 15m,
          expr: 'count(ALERTS{alertname="RaftKVIndexAlmostFull",alertstate="firing"})',
          exp_samples: [],
        }
      - {
          eval_time: 40m,
          expr: 'count(ALERTS{alertname="RaftKVIndexAlmostFull",alertstate="firing"})',
          exp_samples: [{ value: 1 }],
        }
  - interval: 1m
    input_series:
      - { series: 'raftkv_memory_bytes{instance="a"}', values: "89x20 91x30" }
      - { series: 'raftkv_memory_limit_bytes{instance="a"}', values: "100x50" }
    promql_expr_test:
      - {
          eval_time: 15m,
          expr: 'count(ALERTS{alertname="RaftKVMemoryAlmostFull",alertstate="firing"})',
          exp_samples: [],
        }
      - {
          eval_time: 40m,
          expr: 'count(ALERTS{alertname="RaftKVMemoryAlmostFull",alertstate="firing"})',
          exp_samples: [{ value: 1 }],
        }
  - interval: 1m
    input_series:
      - { series: 'raftkv_connections{instance="a"}', values: "89x20 91x30" }
      - { series: 'raftkv_connections_limit{instance="a"}', values: "100x50" }
    promql_expr_test:
      - {
          eval_time: 15m,
          expr: 'count(ALERTS{alertname="RaftKVManyConnections",alertstate="firing"})',
          exp_samples: [],
        }
      - {
          eval_time: 40m,
          expr: 'count(ALERTS{alertname="RaftKVManyConnections",alertstate="firing"})',
          exp_samples: [{ value: 1 }],
        }
  - interval: 1m
    input_series:
      - { series: 'raftkv_connections_refused_total{instance="a"}', values: "0x20 1+1x30" }
    promql_expr_test:
      - {
          eval_time: 15m,
          expr: 'count(ALERTS{alertname="RaftKVConnectionsRefused",alertstate="firing"})',
          exp_samples: [],
        }
      - {
          eval_time: 40m,
          expr: 'count(ALERTS{alertname="RaftKVConnectionsRefused",alertstate="firing"})',
          exp_samples: [{ value: 1 }],
        }
  - interval: 1m
    input_series:
      - { series: 'raftkv_disk_free_bytes{instance="a"}', values: "2000000000x20 900000000x30" }
      - { series: 'raftkv_segment_bytes{instance="a"}', values: "9000000000x50" }
    promql_expr_test:
      - {
          eval_time: 15m,
          expr: 'count(ALERTS{alertname="RaftKVDiskAlmostFull",alertstate="firing"})',
          exp_samples: [],
        }
      - {
          eval_time: 40m,
          expr: 'count(ALERTS{alertname="RaftKVDiskAlmostFull",alertstate="firing"})',
          exp_samples: [{ value: 1 }],
        }
  - interval: 1m
    input_series:
      - { series: 'raftkv_disk_full{instance="a"}', values: "0x50" }
      - { series: 'raftkv_disk_short{instance="a"}', values: "0x20 1x30" }
    promql_expr_test:
      - {
          eval_time: 15m,
          expr: 'count(ALERTS{alertname="RaftKVDiskFull",alertstate="firing"})',
          exp_samples: [],
        }
      - {
          eval_time: 40m,
          expr: 'count(ALERTS{alertname="RaftKVDiskFull",alertstate="firing"})',
          exp_samples: [{ value: 1 }],
        }
  - interval: 1m
    input_series:
      - { series: 'raftkv_disk_stalled{instance="a"}', values: "0x20 1x30" }
    promql_expr_test:
      - {
          eval_time: 15m,
          expr: 'count(ALERTS{alertname="RaftKVDiskHangs",alertstate="firing"})',
          exp_samples: [],
        }
      - {
          eval_time: 40m,
          expr: 'count(ALERTS{alertname="RaftKVDiskHangs",alertstate="firing"})',
          exp_samples: [{ value: 1 }],
        }
  - interval: 1m
    input_series:
      - { series: 'raftkv_limit_reached_total{instance="a",dry_run="false"}', values: "0x20 1+1x30" }
      - { series: 'raftkv_limit_reached_total{instance="a",dry_run="true"}', values: "0+1x50" }
    promql_expr_test:
      - {
          eval_time: 15m,
          expr: 'count(ALERTS{alertname="RaftKVLimitReached",alertstate="firing"})',
          exp_samples: [],
        }
      - {
          eval_time: 40m,
          expr: 'count(ALERTS{alertname="RaftKVLimitReached",alertstate="firing"})',
          exp_samples: [{ value: 1 }],
        }
  - interval: 1m
    input_series:
      - { series: 'raftkv_log_lines_dropped_total{instance="a"}', values: "0x20 1+1x30" }
    promql_expr_test:
      - {
          eval_time: 15m,
          expr: 'count(ALERTS{alertname="RaftKVLogLinesDropped",alertstate="firing"})',
          exp_samples: [],
        }
      - {
          eval_time: 40m,
          expr: 'count(ALERTS{alertname="RaftKVLogLinesDropped",alertstate="firing"})',
          exp_samples: [{ value: 1 }],
        }
  - interval: 1m
    input_series:
      - { series: 'raftkv_backup_healthy{archive="a"}', values: 1x10 0x20 }
    promql_expr_test:
      - {
          expr: 'count(ALERTS{alertname="RaftKVBackupFailing",alertstate="firing"})',
          eval_time: 15m,
          exp_samples: [],
        }
      - {
          expr: 'count(ALERTS{alertname="RaftKVBackupFailing",alertstate="firing"})',
          eval_time: 25m,
          exp_samples: [{ value: 1 }],
        }
  - interval: 1m
    input_series:
      - { series: 'raftkv_standby_healthy{instance="a"}', values: 1x10 0x20 }
    promql_expr_test:
      - {
          expr: 'count(ALERTS{alertname="RaftKVStandbyUnhealthy",alertstate="firing"})',
          eval_time: 14m,
          exp_samples: [],
        }
      - {
          expr: 'count(ALERTS{alertname="RaftKVStandbyUnhealthy",alertstate="firing"})',
          eval_time: 25m,
          exp_samples: [{ value: 1 }],
        }
  - interval: 1m
    input_series:
      - { series: 'etcd_server_has_leader{instance="a"}', values: "1x14 0 1x4 0x30" }
      - { series: 'raftkv_connections{instance="a"}', values: "1x50" }
    promql_expr_test:
      - {
          eval_time: 15m,
          expr: 'count(ALERTS{alertname="RaftKVNoMajority",alertstate="firing"})',
          exp_samples: [],
        }
      - {
          eval_time: 40m,
          expr: 'count(ALERTS{alertname="RaftKVNoMajority",alertstate="firing"})',
          exp_samples: [{ value: 1 }],
        }
  - interval: 1m
    input_series:
      - { series: 'etcd_server_has_leader{job="j",instance="a"}', values: "1x20 stale" }
      - { series: 'etcd_server_has_leader{job="j",instance="b"}', values: "1x5 stale" }
      - { series: 'raftkv_index_bytes{job="j",instance="a"}', values: "1x20 stale" }
      - { series: 'etcd_server_has_leader{job="other",instance="c"}', values: "1x5 stale" }
      - { series: 'up{job="j",instance="a"}', values: "1x20 0x30" }
      - { series: 'up{job="j",instance="b"}', values: "1x5 0x45" }
      - { series: 'up{job="other",instance="c"}', values: "0x50" }
    promql_expr_test:
      - {
          eval_time: 15m,
          expr: 'count(ALERTS{alertname="RaftKVAllMembersDown",alertstate="firing"})',
          exp_samples: [],
        }
      - {
          eval_time: 40m,
          expr: 'count(ALERTS{alertname="RaftKVAllMembersDown",alertstate="firing"})',
          exp_samples: [{ value: 1 }],
        }
  - interval: 1m
    input_series:
      - { series: 'etcd_server_has_leader{instance="etcd"}', values: "1x50" }
    promql_expr_test:
      - {
          eval_time: 10m,
          expr: 'count(ALERTS{alertname="RaftKVNoMetrics",alertstate="firing"})',
          exp_samples: [],
        }
      - {
          eval_time: 40m,
          expr: 'count(ALERTS{alertname="RaftKVNoMetrics",alertstate="firing"})',
          exp_samples: [{ value: 1 }],
        }
  - interval: 1m
    input_series:
      - { series: 'raftkv_connections{instance="a"}', values: "1x50" }
      - { series: 'etcd_network_active_peers{instance="a",Remote="b"}', values: "1x20 0x30" }
      - { series: 'etcd_network_active_peers{instance="etcd",Remote="c"}', values: "0x50" }
    promql_expr_test:
      - {
          eval_time: 15m,
          expr: 'count(ALERTS{alertname="RaftKVMemberDown",alertstate="firing"})',
          exp_samples: [],
        }
      - {
          eval_time: 40m,
          expr: 'count(ALERTS{alertname="RaftKVMemberDown",alertstate="firing"})',
          exp_samples: [{ value: 1 }],
        }
  - interval: 1m
    input_series:
      - { series: 'raftkv_connections{instance="a"}', values: "1x50" }
      - { series: 'etcd_server_proposals_applied_total{instance="a"}', values: "0+100000x20 2000000x30" }
      - { series: 'etcd_server_proposals_applied_total{instance="b"}', values: "50000+100000x50" }
    promql_expr_test:
      - {
          eval_time: 15m,
          expr: 'count(ALERTS{alertname="RaftKVMemberBehind",alertstate="firing"})',
          exp_samples: [],
        }
      - {
          eval_time: 40m,
          expr: 'count(ALERTS{alertname="RaftKVMemberBehind",alertstate="firing"})',
          exp_samples: [{ value: 1 }],
        }
  - interval: 1m
    input_series:
      - { series: 'raftkv_failovers_total{instance="a"}', values: "0x5 1x5 2x20 3 4 5x20" }
    promql_expr_test:
      - {
          eval_time: 15m,
          expr: 'count(ALERTS{alertname="RaftKVFrequentElections",alertstate="firing"})',
          exp_samples: [],
        }
      - {
          eval_time: 40m,
          expr: 'count(ALERTS{alertname="RaftKVFrequentElections",alertstate="firing"})',
          exp_samples: [{ value: 1 }],
        }
  - interval: 1m
    input_series:
      - { series: 'raftkv_peer_distance_seconds{instance="a",To="b"}', values: "0.001x50" }
      - { series: 'raftkv_peer_distance_seconds{instance="a",To="far"}', values: "0.29x50" }
      - { series: 'etcd_network_peer_round_trip_time_seconds_sum{instance="a",To="far"}', values: "0+30x50" }
      - {
          series: 'etcd_network_peer_round_trip_time_seconds_count{instance="a",To="far"}',
          values: "0+100x50",
        }
      - {
          series: 'etcd_network_peer_round_trip_time_seconds_sum{instance="a",To="b"}',
          values: "0+10x20 220+20x30",
        }
      - { series: 'etcd_network_peer_round_trip_time_seconds_count{instance="a",To="b"}', values: "0+100x50" }
      - { series: 'etcd_network_peer_round_trip_time_seconds_sum{instance="etcd",To="b"}', values: "0+20x50" }
      - {
          series: 'etcd_network_peer_round_trip_time_seconds_count{instance="etcd",To="b"}',
          values: "0+100x50",
        }
    promql_expr_test:
      - {
          eval_time: 15m,
          expr: 'count(ALERTS{alertname="RaftKVLinkSlow",alertstate="firing"})',
          exp_samples: [],
        }
      - {
          eval_time: 40m,
          expr: 'count(ALERTS{alertname="RaftKVLinkSlow",alertstate="firing"})',
          exp_samples: [{ value: 1 }],
        }
  - interval: 1m
    input_series:
      - { series: 'raftkv_calls_total{instance="a"}', values: "0+100x50" }
      - { series: 'raftkv_calls_failed_total{instance="a"}', values: "0+4x20 86+6x30" }
    promql_expr_test:
      - {
          eval_time: 15m,
          expr: 'count(ALERTS{alertname="RaftKVCallsFailing",alertstate="firing"})',
          exp_samples: [],
        }
      - {
          eval_time: 40m,
          expr: 'count(ALERTS{alertname="RaftKVCallsFailing",alertstate="firing"})',
          exp_samples: [{ value: 1 }],
        }
  - interval: 1m
    input_series:
      - { series: 'raftkv_connections{instance="a"}', values: "1x50" }
      - {
          series: 'grpc_server_handling_seconds_bucket{instance="a",grpc_service="etcdserverpb.KV",grpc_type="unary",le="0.8192"}',
          values: "0+100x20 2090+90x30",
        }
      - {
          series: 'grpc_server_handling_seconds_bucket{instance="a",grpc_service="etcdserverpb.KV",grpc_type="unary",le="1.6384"}',
          values: "0+100x50",
        }
      - {
          series: 'grpc_server_handling_seconds_bucket{instance="a",grpc_service="etcdserverpb.KV",grpc_type="unary",le="+Inf"}',
          values: "0+100x50",
        }
    promql_expr_test:
      - {
          eval_time: 15m,
          expr: 'count(ALERTS{alertname="RaftKVCallsSlow",alertstate="firing"})',
          exp_samples: [],
        }
      - {
          eval_time: 40m,
          expr: 'count(ALERTS{alertname="RaftKVCallsSlow",alertstate="firing"})',
          exp_samples: [{ value: 1 }],
        }
  - interval: 1m
    input_series:
      - { series: 'raftkv_alarm{instance="a",type="CORRUPT"}', values: "0x20 1x30" }
      - { series: 'raftkv_alarm{instance="a",type="NOSPACE"}', values: "1x50" }
    promql_expr_test:
      - {
          eval_time: 15m,
          expr: 'count(ALERTS{alertname="RaftKVCorrupt",alertstate="firing"})',
          exp_samples: [],
        }
      - {
          eval_time: 40m,
          expr: 'count(ALERTS{alertname="RaftKVCorrupt",alertstate="firing"})',
          exp_samples: [{ value: 1 }],
        }
  - interval: 1m
    input_series:
      - { series: 'raftkv_damaged_values{instance="a"}', values: "0x13 1 1 0x4 1x30" }
    promql_expr_test:
      - {
          eval_time: 15m,
          expr: 'count(ALERTS{alertname="RaftKVValuesDamaged",alertstate="firing"})',
          exp_samples: [],
        }
      - {
          eval_time: 40m,
          expr: 'count(ALERTS{alertname="RaftKVValuesDamaged",alertstate="firing"})',
          exp_samples: [{ value: 1 }],
        }
  - interval: 1m
    input_series:
      - { series: 'raftkv_repairs_total{instance="a",kind="log"}', values: "_x20 1x30" }
      - { series: 'raftkv_repairs_total{instance="a",kind="rebuild"}', values: "1x50" }
      - { series: 'process_start_time_seconds{instance="a"}', values: "0x19 1200x30" }
    promql_expr_test:
      - {
          eval_time: 15m,
          expr: 'count(ALERTS{alertname="RaftKVDamageRepaired",alertstate="firing"})',
          exp_samples: [],
        }
      - {
          eval_time: 40m,
          expr: 'count(ALERTS{alertname="RaftKVDamageRepaired",alertstate="firing"})',
          exp_samples: [{ value: 1 }],
        }
