# Prometheus alerting rules. `job` is the scrape job of the nodes. See docs/operate/monitoring.md.
groups:
  - name: kv-server
    rules:
      - alert: KvNoLeader
        expr: max by (job) (kv_raft_has_leader) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} has no leader: writes are unavailable"
          action: "kvctl status shows which nodes are missing"
      - alert: KvNodeDown
        expr: up == 0 and on (job) last_over_time(kv_build_info[1d])
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is unreachable"
          action: "start the node; one more failure may stop all writes"
      - alert: KvLeaderChangesOften
        expr: sum by (job) (increase(kv_raft_elections_total[1h])) > 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} started {{ $value | printf \"%.0f\" }} elections within an hour"
          action: "the network or a disk is too slow for raft.election"
      - alert: KvLogWritesSlow
        expr: histogram_quantile(0.99, rate(kv_log_write_duration_seconds_bucket[5m])) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "1 % of the log writes of {{ $labels.instance }} take over 100 ms"
          action: "dedicate the disk to this node, or use a faster one"
      - alert: KvPeerBehind
        expr: kv_raft_peer_lag_entries > 10000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "node {{ $labels.peer }} is {{ $value | printf \"%.0f\" }} entries behind"
          action: "compare its disk and network with those of the others"
      - record: kv:standby_lag_revisions
        # The nodes are scraped at different times, so this includes up to one scrape interval of writes.
        expr: >
          max by (job) (kv_revision) - on (job) group_right () kv_revision
          and on (job, instance) kv_raft_role{role="learner"} == 1
      - alert: KvStandbyBehind
        expr: kv_data_age_seconds > 30 and on (job, instance) kv_raft_role{role="learner"} == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: >-
            the standby {{ $labels.instance }} is {{ $value | humanizeDuration }}
            {{- range printf "kv:standby_lag_revisions{job=%q,instance=%q}" $labels.job $labels.instance | query }}
            and {{ .Value | printf "%.0f" }} revisions{{ end }} behind
          action: "check the link between the sites; kvctl status shows the other standbys"
      - alert: KvDataDamaged
        expr: kv_store_damaged_tables > 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has damaged tables that it has not been able to repair"
          action: "kvctl doctor names the keys and the remedy"
      - alert: KvDiskFillsUp
        expr: predict_linear(kv_disk_free_bytes[6h], 86400) < 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "the disk of {{ $labels.instance }} will be full within a day"
          action: "kvctl du shows which keys use the space"
      - alert: KvQuotaNearlyReached
        expr: kv_quota_used_bytes / kv_quota_bytes > 0.9
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota"
          action: "delete keys and run kvctl compact, or raise quota.size"
      - alert: KvLimitNearlyReached
        # All nodes report the usage of a prefix. A limit of zero is meant to be reached.
        expr: max without (instance, pod) (kv_limit_usage / (kv_limit_max > 0)) >= 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.prefix }}{{ $labels.user }} uses {{ $value | humanizePercentage }} of its limit on {{ $labels.resource }}"
          action: "kvctl limit list shows the usage, and kvctl limit set raises the limit"
      - alert: KvAlarm
        expr: kv_alarm == 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: {{ $labels.name }}"
          action: "kvctl status -v shows the full message"
      - alert: KvCertificateExpires
        # The node's alarm takes the lifetime into account, which may be shorter than two weeks.
        expr: >
          kv_tls_expiry_timestamp_seconds - time() < 14 * 86400
          and on (job, instance) kv_alarm{name="certificate"} == 1
        labels: { severity: warning }
        annotations:
          summary: "a certificate or CA of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          action: "kvctl tls node issues a new one"
      - alert: KvRequestsFail
        expr: >
          sum by (job, instance) (rate(kv_requests_total{result!~"ok|refused"}[5m]))
          / sum by (job, instance) (rate(kv_requests_total[5m])) > 0.01
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.instance }} fail"
          action: "the result label of kv_requests_total shows the cause"
      - alert: KvFilesNearlyUsedUp
        expr: process_open_fds / process_max_fds > 0.8 and on (job, instance) kv_build_info
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its file descriptors in use"
          action: "raise LimitNOFILE, or find the client that opens too many connections"
      - alert: KvBackupIsOld
        # Suits a daily snapshot.
        expr: min by (job) (kv_backup_age_seconds) > 26 * 3600
        labels: { severity: warning }
        annotations:
          summary: "the last backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old"
          action: "check kvctl backup run, or the snapshot schedule"
      - alert: KvBackupLags
        # The smallest value, so that one node with a wrong clock or an old state raises nothing.
        expr: >
          min by (job, backup) (kv_backup_lag_seconds{mode="continuous"}) > 300
          or min by (job, backup) (kv_backup_lag_seconds{mode="once"}) > 26 * 3600
        labels: { severity: warning }
        annotations:
          summary: "the backup {{ $labels.backup }} is {{ $value | humanizeDuration }} behind"
          action: "check kvctl backup run; kvctl backup drop removes an obsolete backup"
      - alert: KvBackupFails
        expr: min by (job, backup) (kv_backup_failing) == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "the backup {{ $labels.backup }} fails"
          action: "kvctl backup list shows the reason"
      - alert: KvBackupHasGap
        expr: max by (job, backup) (increase(kv_backup_gaps_total[1h])) > 0
        labels: { severity: warning }
        annotations:
          summary: "the backup {{ $labels.backup }} has a new gap"
          action: "kvctl backup verify lists the periods that it covers"
