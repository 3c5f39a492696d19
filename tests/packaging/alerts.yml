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
  - interval: 5m
    input_series:
      - {series: 'ringkv_feed_archive_age_seconds{job="one node cut off", instance="1", name="a"}', values: 1x4}
      - {series: 'ringkv_feed_archive_age_seconds{job="one node cut off", instance="2", name="a"}', values: 1+300x4}
      - {series: 'ringkv_feed_archive_age_seconds{job="one archiver dead", instance="1", name="a"}', values: 1x4}
      - {series: 'ringkv_feed_archive_age_seconds{job="one archiver dead", instance="1", name="b"}', values: 1+300x4}
    promql_expr_test:
      - expr: count by (alertname, job, name) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RingkvArchiveOld", job="one archiver dead", name="b"}', value: 1}
  - interval: 5m
    input_series:
      - {series: 'ringkv_sink_lag_seconds{job="cut", instance="1", namespace="n", kind="region", sink="west"}', values: 1+300x36}
      - {series: 'ringkv_sink_unresolved{job="cut", instance="1", namespace="n", kind="region", sink="west"}', values: 0x36}
      - {series: 'ringkv_sink_waiting_tombstones{job="cut", instance="1", namespace="n", kind="region", sink="west"}', values: 0+9x36}
      - {series: 'ringkv_sink_unresolved{job="restarted", instance="1", namespace="n", kind="region", sink="west"}', values: 1x36}
      - {series: 'ringkv_sink_waiting_tombstones{job="restarted", instance="1", namespace="n", kind="region", sink="west"}', values: 9x36}
      - {series: 'ringkv_sink_lag_seconds{job="well", instance="1", namespace="n", kind="region", sink="west"}', values: 1x36}
      - {series: 'ringkv_sink_lag_seconds{job="well", instance="away", namespace="n", kind="region", sink="west"}', values: 1+300x36}
      - {series: 'ringkv_sink_unresolved{job="well", instance="1", namespace="n", kind="region", sink="west"}', values: 0x36}
      - {series: 'ringkv_sink_waiting_tombstones{job="well", instance="away", namespace="n", kind="region", sink="west"}', values: 9x36}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 3h
        exp_samples:
          - {labels: '{alertname="RingkvSinkLags", job="cut"}', value: 1}
          - {labels: '{alertname="RingkvTombstonesWait", job="cut"}', value: 1}
          - {labels: '{alertname="RingkvSinkUnresolved", job="restarted"}', value: 1}
          - {labels: '{alertname="RingkvTombstonesWait", job="restarted"}', value: 1}
