# The runbook is in docs/health.md. Tested by alerts_test.yml.
groups:
  - name: eddyline
    rules:
      - alert: EddylineNodeDown
        expr: up{job="eddyline"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
      - alert: EddylineFailed
        expr: count by (database, at_fault, reason) (eddyline_health{reason!="quarantined"} == 3)
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.at_fault }} has failed: {{ $labels.reason }}"
      - alert: EddylineStalled
        expr: count by (database, at_fault, reason) (eddyline_health{reason!="paused"} == 2)
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.at_fault }} is stalled: {{ $labels.reason }}"
      - alert: EddylineLagging
        expr: count by (database, at_fault, reason) (eddyline_health{reason!~"backfill|rejected_rows|dropped_column|weak_guarantee"} == 1)
        for: 10s
        labels: { severity: warning }
        annotations:
          summary: "a freshness target is missed because of {{ $labels.at_fault }}: {{ $labels.reason }}"
      - alert: EddylineIncomplete
        expr: count by (database, at_fault) (eddyline_health{reason=~"rejected_rows|dropped_column|weak_guarantee"})
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.at_fault }} may lack rows or repeat them, and so may its readers; see eddy_catalog.health"
      - alert: EddylineViewStale
        expr: max by (name) (eddyline_freshness_seconds) > 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.name }} is {{ $value | humanizeDuration }} behind"
      - alert: EddylineJobQuarantined
        expr: count by (database, at_fault) (eddyline_health{reason="quarantined"})
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.at_fault }} is quarantined after repeated failures; see eddy_catalog.jobs"
      - alert: EddylineRowsInError
        expr: sum by (name) (rate(eddyline_job_error_rows_total[5m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.name }} leaves rows out; see eddy_catalog.errors"
      - alert: EddylineSourceLagGrows
        expr: deriv(sum by (name) (eddyline_source_lag_messages)[10m:30s]) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.name }} reads its source more slowly than it grows"
      - alert: EddylineCdcLags
        expr: max by (name) (eddyline_cdc_lag_seconds) > 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.name }} is more than a minute behind its database; see eddy_catalog.cdc_sources"
      - alert: EddylineCdcRetainsWal
        expr: max by (name) (eddyline_cdc_retained_log_bytes) > 10e9
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "the replication slot of {{ $labels.name }} retains more than 10 GB of WAL"
      - alert: EddylineCdcTableStale
        expr: max by (name) (eddyline_cdc_stale_tables) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "tables of {{ $labels.name }} have missed changes; see eddy_catalog.cdc_tables"
      - alert: EddylineObjectStoreFails
        expr: sum(rate(eddyline_object_store_requests_total{outcome!="ok"}[5m])) > 0.1 * sum(rate(eddyline_object_store_requests_total[5m]))
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "more than a tenth of the requests to the object store fail"
      - alert: EddylineObjectStoreThrottles
        expr: sum(rate(eddyline_object_store_throttled_total[5m])) > 0.1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "the object store limits the request rate; see eddy_catalog.object_store"
      - alert: EddylineObjectStoreCost
        expr: sum(eddyline_object_store_monthly_cost_dollars) > 500
        for: 1h
        labels: { severity: info }
        annotations:
          summary: "the object store is set to cost more than $500 a month; see eddy_catalog.object_store"
      - alert: EddylineCompactionBehind
        expr: max(eddyline_store_files{level="0"}) > 64
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "level 0 keeps more than 64 files; add a compactor"
      - alert: EddylineBackupsFail
        expr: sum(rate(eddyline_backup_failures_total[3m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "automatic backups fail, so a restore would miss recent commits"
      - alert: EddylineBackupsStale
        expr: time() - (max(eddyline_backup_timestamp_seconds) or vector(0)) > 2 * max(eddyline_backup_interval_seconds > 0) + 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "there is no recent automatic backup; check that a compactor runs"
      - alert: EddylineWritesStall
        expr: sum(rate(eddyline_store_write_stalls_total[5m])) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "writers wait for compaction or for the object store"
      - alert: EddylineMemoryFull
        expr: sum by (instance) (eddyline_memory_bytes{component="process"}) / max by (instance) (eddyline_memory_limit_bytes) > 0.95
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory_limit"
      - alert: EddylineBug
        expr: increase(eddyline_panics_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has hit a bug; its log has the place"
      - alert: EddylineLeaderChanges
        expr: changes(eddyline_raft_term[10m]) > 3
        labels: { severity: warning }
        annotations:
          summary: "the meta group keeps electing leaders: its disks or its network are too slow"
