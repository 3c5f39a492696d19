# Tests of scripts/alerts.yml, for `promtool test rules`.
rule_files: [../../scripts/alerts.yml]
evaluation_interval: 5m
tests:
  - interval: 5m
    input_series:
      - {series: 'ringkv_last_snapshot_timestamp_seconds{job="nightly", instance="1"}', values: 1x288 86400x48}
      - {series: 'ringkv_last_snapshot_timestamp_seconds{job="nightly", instance="new"}', values: 0x336}
      - {series: 'ringkv_last_snapshot_timestamp_seconds{job="failing", instance="1"}', values: 1x336}
      - {series: 'ringkv_last_snapshot_timestamp_seconds{job="failing", instance="by hand"}', values: 1x288 86400x48}
      - {series: 'ringkv_last_snapshot_timestamp_seconds{job="never", instance="1"}', values: 0x336}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 25h
        exp_samples: []
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 27h
        exp_samples:
          - {labels: '{alertname="RingkvSnapshotOld", job="failing"}', value: 1}
          - {labels: '{alertname="RingkvNoSnapshot", job="never"}', value: 1}
