# What somebody should look at. `eddyline ctl status` and eddy_catalog say more. Tested by alerts_test.yml.
groups:
  - name: eddyline
    rules:
      - alert: EddylineNodeDown
        expr: up{job="eddyline"} == 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} does not answer"
      - alert: EddylineViewStale
        expr: max by (name) (eddyline_freshness_seconds) > 60
        for: 5m
        annotations:
          summary: "{{ $labels.name }} is {{ $value | humanizeDuration }} behind"
      - alert: EddylineJobQuarantined
        expr: increase(eddyline_domain_quarantines_total[10m]) > 0
        annotations:
          summary: "a job was cut off after repeated failures; see eddy_catalog.jobs"
      - alert: EddylineRowsInError
        expr: sum by (name) (rate(eddyline_job_error_rows_total[5m])) > 0
        for: 5m
        annotations:
          summary: "{{ $labels.name }} leaves rows out; see eddy_catalog.errors"
      - alert: EddylineSourceLagGrows
        expr: deriv(sum by (name) (eddyline_source_lag_messages)[10m:30s]) > 0
        for: 15m
        annotations:
          summary: "{{ $labels.name }} reads its source more slowly than it grows"
      - alert: EddylineCdcLags
        expr: max by (name) (eddyline_cdc_lag_seconds) > 60
        for: 5m
        annotations:
          summary: "{{ $labels.name }} is more than a minute behind its database; see eddy_catalog.cdc_sources"
      - alert: EddylineCdcRetainsWal
        expr: max by (name) (eddyline_cdc_retained_log_bytes) > 10e9
        for: 5m
        annotations:
          summary: "the replication slot of {{ $labels.name }} retains more than 10 GB of WAL"
      - alert: EddylineCdcTableStale
        expr: max by (name) (eddyline_cdc_stale_tables) > 0
        for: 1m
        annotations:
          summary: "tables of {{ $labels.name }} have missed changes; see eddy_catalog.cdc_tables"
      - alert: EddylineObjectStoreFails
        expr: sum(rate(eddyline_object_store_requests_total{outcome!="ok"}[5m])) > 0.1 * sum(rate(eddyline_object_store_requests_total[5m]))
        for: 5m
        annotations:
          summary: "more than a tenth of the requests to the object store fail"
      - alert: EddylineObjectStoreThrottles
        expr: sum(rate(eddyline_object_store_throttled_total[5m])) > 0.1
        for: 15m
        annotations:
          summary: "the object store limits the request rate; see eddy_catalog.object_store"
      - alert: EddylineObjectStoreCost
        expr: sum(eddyline_object_store_monthly_cost_dollars) > 500
        for: 1h
        annotations:
          summary: "the object store is set to cost more than $500 a month; see eddy_catalog.object_store"
      - alert: EddylineCompactionBehind
        expr: max(eddyline_store_files{level="0"}) > 64
        for: 10m
        annotations:
          summary: "level 0 keeps more than 64 files; add a compactor"
      - alert: EddylineBackupsFail
        expr: sum(rate(eddyline_backup_failures_total[3m])) > 0
        for: 5m
        annotations:
          summary: "automatic backups fail, so a restore would miss recent commits"
      - alert: EddylineBackupsStale
        expr: time() - (max(eddyline_backup_timestamp_seconds) or vector(0)) > 2 * max(eddyline_backup_interval_seconds > 0) + 60
        for: 5m
        annotations:
          summary: "there is no recent automatic backup; check that a compactor runs"
      - alert: EddylineWritesStall
        expr: sum(rate(eddyline_store_write_stalls_total[5m])) > 0.5
        for: 10m
        annotations:
          summary: "writers wait for compaction or for the object store"
      - alert: EddylineMemoryFull
        expr: sum by (instance) (eddyline_memory_bytes{component="process"}) / max by (instance) (eddyline_memory_limit_bytes) > 0.95
        for: 10m
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory_limit"
      - alert: EddylineBug
        expr: increase(eddyline_panics_total[10m]) > 0
        annotations:
          summary: "{{ $labels.instance }} has hit a bug; its log has the place"
      - alert: EddylineLeaderChanges
        expr: changes(eddyline_raft_term[10m]) > 3
        annotations:
          summary: "the meta group keeps electing leaders: its disks or its network are too slow"
