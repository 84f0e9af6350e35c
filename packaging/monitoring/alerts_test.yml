# promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a healthy cluster raises nothing
    interval: 1m
    input_series:
      - { series: 'up{job="kv",instance="a"}', values: "1x120" }
      - { series: 'kv_build_info{job="kv",instance="a"}', values: "1x120" }
      - { series: 'kv_raft_has_leader{job="kv",instance="a"}', values: "1x120" }
      - { series: 'kv_raft_elections_total{job="kv",instance="a"}', values: "1x120" }
      - { series: 'kv_alarm{job="kv",instance="a",name="disk_low"}', values: "0x120" }
      - { series: 'kv_disk_free_bytes{job="kv",instance="a"}', values: "100000000000-1000x120" }
      - { series: 'kv_requests_total{job="kv",instance="a",op="put",result="ok"}', values: "0+600x120" }
      - { series: 'kv_requests_total{job="kv",instance="a",op="put",result="refused"}', values: "0+600x120" }
      - { series: 'kv_quota_used_bytes{job="kv",instance="a"}', values: "50x120" }
      - { series: 'kv_quota_bytes{job="kv",instance="a"}', values: "100x120" }
      - { series: 'kv_backup_lag_seconds{job="kv",instance="a",backup="x",mode="continuous"}', values: "10x120" }
      - { series: 'kv_backup_lag_seconds{job="kv",instance="a",backup="y",mode="once"}', values: "0+60x120" }
      - { series: 'kv_backup_failing{job="kv",instance="a",backup="x",mode="continuous"}', values: "0x120" }
      - { series: 'kv_backup_gaps_total{job="kv",instance="a",backup="x",mode="continuous"}', values: "1x120" }
    promql_expr_test:
      - { expr: 'count(ALERTS) or vector(0)', eval_time: 2h, exp_samples: [{ value: 0 }] }
  - name: each fault raises its alert
    interval: 1m
    input_series:
      - { series: 'up{job="kv",instance="a"}', values: "1x120" }
      - { series: 'up{job="kv",instance="b"}', values: "0x120" }
      - { series: 'up{job="other",instance="c"}', values: "0x120" }
      - { series: 'kv_build_info{job="kv",instance="a"}', values: "1x120" }
      - { series: 'kv_raft_has_leader{job="kv",instance="a"}', values: "0x120" }
      - { series: 'kv_raft_elections_total{job="kv",instance="a"}', values: "0+1x120" }
      - { series: 'kv_log_write_duration_seconds_bucket{job="kv",instance="a",le="0.1"}', values: "0+50x120" }
      - { series: 'kv_log_write_duration_seconds_bucket{job="kv",instance="a",le="0.25"}', values: "0+100x120" }
      - { series: 'kv_log_write_duration_seconds_bucket{job="kv",instance="a",le="+Inf"}', values: "0+100x120" }
      - { series: 'kv_raft_peer_lag_entries{job="kv",instance="a",peer="2"}', values: "20000x120" }
      - { series: 'kv_store_damaged_tables{job="kv",instance="a"}', values: "1x120" }
      - { series: 'kv_disk_free_bytes{job="kv",instance="a"}', values: "1000000000-5000000x120" }
      - { series: 'kv_alarm{job="kv",instance="a",name="certificate"}', values: "1x120" }
      - { series: 'kv_requests_total{job="kv",instance="a",op="put",result="ok"}', values: "0+90x120" }
      - { series: 'kv_requests_total{job="kv",instance="a",op="put",result="timeout"}', values: "0+10x120" }
      - { series: 'process_open_fds{job="kv",instance="a"}', values: "900x120" }
      - { series: 'kv_tls_expiry_timestamp_seconds{job="kv",instance="a"}', values: "86400x120" }
      - { series: 'process_max_fds{job="kv",instance="a"}', values: "1000x120" }
      - { series: 'kv_quota_used_bytes{job="kv",instance="a"}', values: "91x120" }
      - { series: 'kv_quota_bytes{job="kv",instance="a"}', values: "100x120" }
      - { series: 'kv_backup_age_seconds{job="kv",instance="a"}', values: "90000+60x120" }
      - { series: 'kv_backup_lag_seconds{job="kv",instance="a",backup="x",mode="continuous"}', values: "0+3x120" }
      - { series: 'kv_backup_lag_seconds{job="kv",instance="a",backup="y",mode="continuous"}', values: "10x120" }
      - { series: 'kv_backup_failing{job="kv",instance="a",backup="x",mode="continuous"}', values: "0x115 1x5" }
      - { series: 'kv_backup_gaps_total{job="kv",instance="a",backup="x",mode="continuous"}', values: "0x115 1x5" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="KvNoLeader"}', value: 1 }
          - { labels: '{alertname="KvNodeDown"}', value: 1 }
          - { labels: '{alertname="KvLeaderChangesOften"}', value: 1 }
          - { labels: '{alertname="KvLogWritesSlow"}', value: 1 }
          - { labels: '{alertname="KvPeerBehind"}', value: 1 }
          - { labels: '{alertname="KvDataDamaged"}', value: 1 }
          - { labels: '{alertname="KvDiskFillsUp"}', value: 1 }
          - { labels: '{alertname="KvAlarm"}', value: 1 }
          - { labels: '{alertname="KvRequestsFail"}', value: 1 }
          - { labels: '{alertname="KvCertificateExpires"}', value: 1 }
          - { labels: '{alertname="KvFilesNearlyUsedUp"}', value: 1 }
          - { labels: '{alertname="KvQuotaNearlyReached"}', value: 1 }
          - { labels: '{alertname="KvBackupIsOld"}', value: 1 }
          - { labels: '{alertname="KvBackupLags"}', value: 1 }
          - { labels: '{alertname="KvBackupFails"}', value: 1 }
          - { labels: '{alertname="KvBackupHasGap"}', value: 1 }
  - name: a limit raises one alert for the cluster, before it is reached
    interval: 1m
    input_series:
      - { series: 'kv_limit_usage{job="kv",instance="a",prefix="full/",resource="keys"}', values: "90x10" }
      - { series: 'kv_limit_max{job="kv",instance="a",prefix="full/",resource="keys"}', values: "100x10" }
      - { series: 'kv_limit_usage{job="kv",instance="b",prefix="full/",resource="keys"}', values: "90x10" }
      - { series: 'kv_limit_max{job="kv",instance="b",prefix="full/",resource="keys"}', values: "100x10" }
      - { series: 'kv_limit_usage{job="kv",instance="a",prefix="closed/",resource="keys"}', values: "3x10" }
      - { series: 'kv_limit_max{job="kv",instance="a",prefix="closed/",resource="keys"}', values: "0x10" }
      - { series: 'kv_limit_usage{job="kv",instance="a",user="ci",resource="writes"}', values: "50x10" }
      - { series: 'kv_limit_max{job="kv",instance="a",user="ci",resource="writes"}', values: "100x10" }
    promql_expr_test:
      - expr: count by (prefix) (ALERTS{alertname="KvLimitNearlyReached",alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{prefix="full/"}', value: 1 }]
  - name: only the standby that is cut off raises an alert, with its lag
    interval: 1m
    input_series:
      - { series: 'kv_raft_role{job="kv",instance="a",role="learner"}', values: "0x10" }
      - { series: 'kv_revision{job="kv",instance="a"}', values: "100+10x10" }
      - { series: 'kv_data_age_seconds{job="kv",instance="a"}', values: "0.2x10" }
      - { series: 'kv_raft_role{job="kv",instance="b",role="learner"}', values: "1x10" }
      - { series: 'kv_revision{job="kv",instance="b"}', values: "95+10x10" }
      - { series: 'kv_data_age_seconds{job="kv",instance="b"}', values: "0.3x10" }
      - { series: 'kv_raft_role{job="kv",instance="c",role="learner"}', values: "1x10" }
      - { series: 'kv_revision{job="kv",instance="c"}', values: "100x10" }
      - { series: 'kv_data_age_seconds{job="kv",instance="c"}', values: "0+60x10" }
    alert_rule_test:
      - alertname: KvStandbyBehind
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: kv, instance: c, severity: warning }
            exp_annotations:
              summary: "the standby c is 5m 0s and 50 revisions behind"
              action: "check the link between the sites; kvctl status shows the other standbys"
