# promtool test rules config/alerts_test.yml: each alert comes when it should, and not before.
rule_files: [alerts.yml]
evaluation_interval: 30s
tests:
  - name: a node that is gone
    interval: 30s
    input_series: [{ series: 'up{job="eddyline", instance="a"}', values: "1 1 0x10" }]
    alert_rule_test:
      - { eval_time: 1m, alertname: EddylineNodeDown, exp_alerts: [] }
      - eval_time: 3m
        alertname: EddylineNodeDown
        exp_alerts: [{ exp_labels: { severity: critical, job: eddyline, instance: a }, exp_annotations: { summary: "a does not answer" } }]

  - name: a view that is behind, and one that is not
    interval: 30s
    input_series:
      - { series: 'eddyline_freshness_seconds{job="7", name="totals"}', values: "1 120x20" }
      - { series: 'eddyline_freshness_seconds{job="8", name="others"}', values: "0.2x20" }
    alert_rule_test:
      - { eval_time: 4m, alertname: EddylineViewStale, exp_alerts: [] }
      - eval_time: 8m
        alertname: EddylineViewStale
        exp_alerts: [{ exp_labels: { severity: warning, name: totals }, exp_annotations: { summary: "totals is 2m 0s behind" } }]

  - name: a job that was given up
    interval: 30s
    input_series: [{ series: 'eddyline_health{name="top", at_fault="totals", reason="quarantined"}', values: "_ _ 3x10" }]
    alert_rule_test:
      - { eval_time: 30s, alertname: EddylineJobQuarantined, exp_alerts: [] }
      - eval_time: 2m
        alertname: EddylineJobQuarantined
        exp_alerts: [{ exp_labels: { severity: critical, at_fault: totals }, exp_annotations: { summary: "totals is quarantined after repeated failures; see eddy_catalog.jobs" } }]

  - name: rows that are left out
    interval: 30s
    input_series:
      - { series: 'eddyline_job_error_rows_total{job="7", name="totals"}', values: "0+10x30" }
    alert_rule_test:
      - eval_time: 12m
        alertname: EddylineRowsInError
        exp_alerts: [{ exp_labels: { severity: warning, name: totals }, exp_annotations: { summary: "totals leaves rows out; see eddy_catalog.errors" } }]

  - name: a source that is read more slowly than it grows
    interval: 30s
    input_series:
      - { series: 'eddyline_source_lag_messages{job="7", name="totals"}', values: "0+1000x60" }
      - { series: 'eddyline_source_lag_messages{job="8", name="others"}', values: "5000x60" }
    alert_rule_test:
      - { eval_time: 10m, alertname: EddylineSourceLagGrows, exp_alerts: [] }
      - eval_time: 25m
        alertname: EddylineSourceLagGrows
        exp_alerts: [{ exp_labels: { severity: warning, name: totals }, exp_annotations: { summary: "totals reads its source more slowly than it grows" } }]

  - name: an object store that fails
    interval: 30s
    input_series:
      - { series: 'eddyline_object_store_requests_total{outcome="ok"}', values: "0+10x30" }
      - { series: 'eddyline_object_store_requests_total{outcome="error"}', values: "0+10x30" }
    alert_rule_test:
      - eval_time: 12m
        alertname: EddylineObjectStoreFails
        exp_alerts: [{ exp_labels: { severity: critical }, exp_annotations: { summary: "more than a tenth of the requests to the object store fail" } }]

  - name: writers that have to wait
    interval: 30s
    input_series: [{ series: "eddyline_store_write_stalls_total", values: "0+30x40" }]
    alert_rule_test:
      - eval_time: 15m
        alertname: EddylineWritesStall
        exp_alerts: [{ exp_labels: { severity: warning }, exp_annotations: { summary: "writers wait for compaction or for the object store" } }]

  - name: a bug
    interval: 30s
    input_series: [{ series: 'eddyline_panics_total{instance="a"}', values: "0 0 1x10" }]
    alert_rule_test:
      - eval_time: 2m
        alertname: EddylineBug
        exp_alerts: [{ exp_labels: { severity: warning, instance: a }, exp_annotations: { summary: "a has hit a bug; its log has the place" } }]

  - name: memory that is all but used up
    interval: 30s
    input_series:
      - { series: 'eddyline_memory_bytes{component="process", instance="a"}', values: "97x30" }
      - { series: 'eddyline_memory_limit_bytes{instance="a"}', values: "100x30" }
    alert_rule_test:
      - eval_time: 12m
        alertname: EddylineMemoryFull
        exp_alerts: [{ exp_labels: { severity: warning, instance: a }, exp_annotations: { summary: "a uses 97% of its memory_limit" } }]

  - name: leaders that come and go
    interval: 30s
    input_series: [{ series: "eddyline_raft_term", values: "1 2 3 4 5 6x20" }]
    alert_rule_test:
      - eval_time: 4m
        alertname: EddylineLeaderChanges
        exp_alerts: [{ exp_labels: { severity: warning }, exp_annotations: { summary: "the meta group keeps electing leaders: its disks or its network are too slow" } }]

  - name: a source whose log has a gap
    interval: 30s
    input_series:
      - { series: 'eddyline_cdc_lag_seconds{name="shop"}', values: "0+30x30" }
      - { series: 'eddyline_cdc_retained_log_bytes{name="shop"}', values: "0+2e9x30" }
      - { series: 'eddyline_cdc_stale_tables{name="shop"}', values: "0 2x30" }
    alert_rule_test:
      - eval_time: 10m
        alertname: EddylineCdcLags
        exp_alerts: [{ exp_labels: { severity: warning, name: shop }, exp_annotations: { summary: "shop is more than a minute behind its database; see eddy_catalog.cdc_sources" } }]
      - eval_time: 10m
        alertname: EddylineCdcRetainsWal
        exp_alerts: [{ exp_labels: { severity: critical, name: shop }, exp_annotations: { summary: "the replication slot of shop retains more than 10 GB of WAL" } }]
      - eval_time: 2m
        alertname: EddylineCdcTableStale
        exp_alerts: [{ exp_labels: { severity: critical, name: shop }, exp_annotations: { summary: "tables of shop have missed changes; see eddy_catalog.cdc_tables" } }]

  - name: an overloaded bucket
    interval: 1m
    input_series:
      - { series: "eddyline_object_store_throttled_total", values: "0+60x70" }
      - { series: "eddyline_object_store_monthly_cost_dollars", values: "900x70" }
      - { series: 'eddyline_store_files{level="0"}', values: "0+10x70" }
      - { series: "eddyline_backup_failures_total", values: "0+1x70" }
      - { series: "eddyline_backup_interval_seconds", values: "10x70" }
    alert_rule_test:
      - eval_time: 65m
        alertname: EddylineObjectStoreThrottles
        exp_alerts: [{ exp_labels: { severity: warning }, exp_annotations: { summary: "the object store limits the request rate; see eddy_catalog.object_store" } }]
      - eval_time: 65m
        alertname: EddylineObjectStoreCost
        exp_alerts: [{ exp_labels: { severity: info }, exp_annotations: { summary: "the object store is set to cost more than $500 a month; see eddy_catalog.object_store" } }]
      - eval_time: 65m
        alertname: EddylineCompactionBehind
        exp_alerts: [{ exp_labels: { severity: warning }, exp_annotations: { summary: "level 0 keeps more than 64 files; add a compactor" } }]
      - eval_time: 65m
        alertname: EddylineBackupsFail
        exp_alerts: [{ exp_labels: { severity: warning }, exp_annotations: { summary: "automatic backups fail, so a restore would miss recent commits" } }]
      - eval_time: 65m
        alertname: EddylineBackupsStale
        exp_alerts: [{ exp_labels: { severity: warning }, exp_annotations: { summary: "there is no recent automatic backup; check that a compactor runs" } }]
