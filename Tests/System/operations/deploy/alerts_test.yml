# Tests the alerts for lost members, empty nodes, storage, and certificates.
# usage: promtool test rules Tests/System/operations/deploy/alerts_test.yml
rule_files: [../../../../Docs/deploy/alerts.yml]
evaluation_interval: 30s
tests:
  - interval: 30s
    input_series:
      - { series: 'roost_has_leader{job="roost",instance="a"}', values: "1x10 0x10" }
      - { series: 'roost_has_leader{job="roost",instance="b"}', values: "1x10 0x10" }
      - { series: 'roost_voters{job="roost",instance="a"}', values: "3x40" }
      - { series: 'roost_voters{job="roost",instance="c"}', values: "3x5 0x35" }
      - { series: 'roost_voters_available{job="roost",instance="a"}', values: "3x5 2x35" }
      - { series: 'roost_member_available{job="roost",instance="a",member="2"}', values: "1x40" }
      - { series: 'roost_member_available{job="roost",instance="a",member="3"}', values: "1x5 0x35" }
      - series: 'roost_member_awaiting_replacement{job="roost",instance="a",member="3"}'
        values: "0x5 1x35"
      - { series: 'roost_readiness{job="roost",instance="a",state="ready"}', values: "1x5 0x2 1x32" }
      - { series: 'roost_readiness{job="roost",instance="b",state="ready"}', values: "1x5 0x35" }
    alert_rule_test:
      - { eval_time: 4m, alertname: RoostNodeNotReady, exp_alerts: [] }
      - eval_time: 6m
        alertname: RoostNodeNotReady
        exp_alerts:
          - exp_labels: { severity: warning, job: roost, instance: b, state: ready }
            exp_annotations:
              summary: "b can't serve its clients"
              action: "Query roost_readiness == 1 for the reason, and run kvctl doctor"
      - { eval_time: 2m, alertname: RoostMemberAwaitingReplacement, exp_alerts: [] }
      - eval_time: 5m
        alertname: RoostMemberAwaitingReplacement
        exp_alerts:
          - exp_labels: { severity: critical, job: roost, member: "3" }
            exp_annotations:
              summary: "Member 3 lost its data and is waiting to be replaced"
              action: "Run kvctl member replace 3"
      - eval_time: 10m
        alertname: RoostMemberUnavailable
        exp_alerts:
          - exp_labels: { severity: warning, job: roost, member: "3" }
            exp_annotations:
              summary: "Member 3 is not replicating the log"
              action: "Run kvctl doctor. If the member lost its data, replace it"
      - { eval_time: 5m, alertname: RoostNodeWaiting, exp_alerts: [] }
      - eval_time: 10m
        alertname: RoostNodeWaiting
        exp_alerts:
          - exp_labels: { severity: warning, job: roost, instance: c }
            exp_annotations:
              summary: "c has no data and isn't part of a cluster"
              action: "Check that its disk is mounted, then run kvctl doctor"
      - { eval_time: 4m, alertname: RoostNoLeader, exp_alerts: [] }
      - eval_time: 7m
        alertname: RoostNoLeader
        exp_alerts:
          - exp_labels: { severity: critical, job: roost }
            exp_annotations:
              summary: "The cluster has no leader and can't accept writes"
              action: "Run kvctl doctor to find the unavailable members"
      - { eval_time: 2m, alertname: RoostQuorumAtRisk, exp_alerts: [] }
      - eval_time: 10m
        alertname: RoostQuorumAtRisk
        exp_alerts:
          - exp_labels: { severity: critical, job: roost }
            exp_annotations:
              summary: "The cluster will lose quorum if another node fails"
              action: "Restart the unavailable node, or run kvctl member replace"
  - interval: 30s
    input_series:
      - { series: 'roost_quota_bytes{job="roost",instance="a"}', values: "100x30" }
      - { series: 'roost_quota_used_bytes{job="roost",instance="a"}', values: "79x9 80x9 88x9" }
      - { series: 'roost_quota_reserve_bytes{job="roost",instance="a"}', values: "12x30" }
      # A node that doesn't know the quota yet reports 0.
      - { series: 'roost_quota_bytes{job="roost",instance="b"}', values: "0x30" }
      - { series: 'roost_quota_used_bytes{job="roost",instance="b"}', values: "5x30" }
    alert_rule_test:
      - { eval_time: 4m, alertname: RoostQuotaNearlyFull, exp_alerts: [] }
      - { eval_time: 8m, alertname: RoostStorageFull, exp_alerts: [] }
      - eval_time: 8m
        alertname: RoostQuotaNearlyFull
        exp_alerts:
          - exp_labels: { severity: warning, job: roost }
            exp_annotations:
              summary: "The store uses over 80% of its quota"
              action: "Delete keys, or add memory or disk space. See kvctl setting list"
      - eval_time: 13m
        alertname: RoostStorageFull
        exp_alerts:
          - exp_labels: { severity: critical, job: roost }
            exp_annotations:
              summary: "The cluster rejects writes that add data"
              action: "Run kvctl doctor, then delete keys or add memory or disk space"
  - interval: 30s
    input_series:
      - { series: 'roost_corrupt_files{job="roost",instance="a"}', values: "0x2 1x15 0x20" }
      - { series: 'roost_repaired_files_total{job="roost",instance="a"}', values: "0x18 1x20" }
    alert_rule_test:
      - { eval_time: 4m, alertname: RoostFilesDamaged, exp_alerts: [] }
      - eval_time: 8m
        alertname: RoostFilesDamaged
        exp_alerts:
          - exp_labels: { severity: critical, job: roost, instance: a }
            exp_annotations:
              summary: "A node can't repair its corrupt or missing files"
              action: "Keep the node running, and check its log and its free disk space"
      - { eval_time: 8m, alertname: RoostFilesRepaired, exp_alerts: [] }
      - eval_time: 12m
        alertname: RoostFilesRepaired
        exp_alerts:
          - exp_labels: { severity: warning, job: roost, instance: a }
            exp_annotations:
              summary: "A node repaired corrupt or missing files"
              action: "Check the disk's health, and whether another process modifies the data directory"
  - interval: 30s
    input_series:
      # The certificate expires 14 days and 5 minutes after the test starts.
      - { series: 'roost_certificate_expiry_timestamp_seconds{job="roost",instance="a"}', values: "1209900x20" }
    alert_rule_test:
      - { eval_time: 4m, alertname: RoostCertificateExpiring, exp_alerts: [] }
      - eval_time: 6m
        alertname: RoostCertificateExpiring
        exp_alerts:
          - exp_labels: { severity: warning, job: roost, instance: a }
            exp_annotations:
              summary: "A node's certificate or CA expires within 14 days"
              action: "Run kvctl setup --renew, and copy the new certificates to the nodes. If it warns about the CA, follow Replace the CA in Docs/operations/TLS.md"
  - interval: 30s
    input_series:
      # Node a has invalid files for 10 minutes. Node b has them only while they are being copied.
      - { series: 'roost_certificate_reload_failed{job="roost",instance="a"}', values: "0 1x20 0x10" }
      - { series: 'roost_certificate_reload_failed{job="roost",instance="b"}', values: "0x10 1 1 0x20" }
    alert_rule_test:
      - { eval_time: 4m, alertname: RoostCertificateReloadFailed, exp_alerts: [] }
      - eval_time: 6m
        alertname: RoostCertificateReloadFailed
        exp_alerts:
          - exp_labels: { severity: warning, job: roost, instance: a }
            exp_annotations:
              summary: "a can't load its TLS files and still uses the previous ones"
              action: "Fix the files before the node restarts. Its log has the reason"
      - { eval_time: 12m, alertname: RoostCertificateReloadFailed, exp_alerts: [] }
  - interval: 1m
    input_series:
      - { series: 'up{job="healthy",instance="a"}', values: "1x60" }
      - { series: 'roost_has_leader{job="healthy",instance="a"}', values: "1x60" }
      - { series: 'up{job="healthy",instance="b"}', values: "1x5 0x54" }
      - { series: 'roost_has_leader{job="healthy",instance="b"}', values: "1x5 stale" }
      - { series: 'up{job="down",instance="c"}', values: "1x5 0x49 1x4" }
      - { series: 'roost_has_leader{job="down",instance="c"}', values: "1x5 stale _x49 1x4" }
      # One job was removed from the configuration, and the other isn't a Roost cluster.
      - { series: 'up{job="removed",instance="d"}', values: "1x5 stale" }
      - { series: 'roost_has_leader{job="removed",instance="d"}', values: "1x5 stale" }
      - { series: 'up{job="other",instance="e"}', values: "0x60" }
    alert_rule_test:
      - { eval_time: 5m, alertname: RoostNoLeader, exp_alerts: [] }
      - eval_time: 7m
        alertname: RoostNoLeader
        exp_alerts: &cluster-down
          - exp_labels: { severity: critical, job: down }
            exp_annotations: &no-leader
              summary: "The cluster has no leader and can't accept writes"
              action: "Run kvctl doctor to find the unavailable members"
      - { eval_time: 55m, alertname: RoostNoLeader, exp_alerts: *cluster-down }
      - { eval_time: 57m, alertname: RoostNoLeader, exp_alerts: [] }
  - interval: 1m
    input_series:
      # The only cluster is unreachable at first, and fails again later. Each outage is one alert.
      - { series: 'up{job="down",instance="a"}', values: "0 0 0 1 0x3" }
      - { series: 'roost_has_leader{job="down",instance="a"}', values: "_ _ _ 1 stale" }
    alert_rule_test:
      - eval_time: 2m
        alertname: RoostNoLeader
        exp_alerts: [{ exp_labels: { severity: critical }, exp_annotations: *no-leader }]
      - { eval_time: 6m, alertname: RoostNoLeader, exp_alerts: *cluster-down }
  - interval: 1m
    input_series:
      # These three write for five minutes, and then stop.
      - { series: 'roost_disk_free_bytes{instance="small"}', values: "4e9-4e7x5 38e8x55" }
      - { series: 'roost_disk_free_bytes{instance="medium"}', values: "1e10-4e7x5 98e8x55" }
      - { series: 'roost_disk_free_bytes{instance="large"}', values: "9e11-1e11x5 4e11x55" }
      - { series: 'roost_disk_free_bytes{instance="filling"}', values: "4e10-6e8x60" }
      - { series: 'roost_disk_free_bytes{instance="full"}', values: "1e9x60" }
    alert_rule_test:
      - eval_time: 20m
        alertname: RoostDiskFull
        exp_alerts:
          - exp_labels: { severity: critical, instance: full }
            exp_annotations: &disk-full
              summary: "The disk is nearly full or will fill within 24 hours"
              action: "Free up disk space. Run du on the data directory to see how much Roost is using"
      - eval_time: 50m
        alertname: RoostDiskFull
        exp_alerts:
          - { exp_labels: { severity: critical, instance: full }, exp_annotations: *disk-full }
          - { exp_labels: { severity: critical, instance: filling }, exp_annotations: *disk-full }
