# promtool test rules contrib/prometheus/alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="rumormill", instance="a", role="seed"}', values: "1x10" }
      - { series: 'rumormill_quorum{instance="a", role="seed"}', values: "1 1 0x8" }
      - { series: 'rumormill_members{instance="a", role="seed"}', values: "10x10" }
      - { series: 'rumormill_members{instance="b", role="seed"}', values: "10x10" }
      - { series: 'rumormill_members{instance="p", role="peer"}', values: "10x10" }
      - { series: 'rumormill_neighbours{instance="p", role="peer"}', values: "3x10" }
      - { series: 'rumormill_registered{instance="p", role="peer"}', values: "1x10" }
      - { series: 'rumormill_dropped_total{instance="p", limit="queue"}', values: "0+1x30" }
      - { series: 'rumormill_gossip_missed_total{instance="p"}', values: "0 0 0 5x5" }
      - { series: 'rumormill_ready{instance="p"}', values: "1 0 0 1 0x9" }
      - { series: 'rumormill_lag_seconds{instance="p"}', values: "0 30 0 87x5" }
      - { series: 'rumormill_disk_sync_seconds_sum{instance="p"}', values: "0+8x10" }
      - { series: 'rumormill_disk_sync_seconds_count{instance="p"}', values: "0+10x10" }
    alert_rule_test:
      - { eval_time: 4m, alertname: RumormillLagging, exp_alerts: [] }
      - eval_time: 6m
        alertname: RumormillLagging
        exp_alerts:
          - exp_labels: { severity: warning, instance: p }
            exp_annotations: { summary: "peer p is 87 s behind" }
      - eval_time: 8m
        alertname: RumormillSlowDisk
        exp_alerts:
          - exp_labels: { severity: warning, instance: p }
            exp_annotations: { summary: "the disk of p takes 800ms for a sync" }
      - { eval_time: 8m, alertname: RumormillNotReady, exp_alerts: [] }
      - eval_time: 10m
        alertname: RumormillNotReady
        exp_alerts:
          - exp_labels: { severity: warning, instance: p }
            exp_annotations: { summary: "p has not been ready for five minutes; GET /ready has the reason" }
      - { eval_time: 2m, alertname: RumormillMissedMessages, exp_alerts: [] }
      - eval_time: 4m
        alertname: RumormillMissedMessages
        exp_alerts:
          - exp_labels: { severity: warning, instance: p }
            exp_annotations: { summary: "peer p was too slow or too long away for some messages" }
      - eval_time: 2m
        alertname: RumormillNoQuorum
        exp_alerts: []
      - eval_time: 4m
        alertname: RumormillNoQuorum
        exp_alerts:
          - exp_labels: { severity: critical, instance: a, role: seed }
            exp_annotations: { summary: "seed a is not connected to a quorum: nobody joins, and nobody is voted dead" }
      - { eval_time: 9m, alertname: RumormillSeedsDisagree, exp_alerts: [] }
      - { eval_time: 9m, alertname: RumormillAlone, exp_alerts: [] }
      - { eval_time: 9m, alertname: RumormillNotRegistered, exp_alerts: [] }
      - { eval_time: 9m, alertname: RumormillNodeDown, exp_alerts: [] }
      - eval_time: 20m
        alertname: RumormillDropping
        exp_alerts:
          - exp_labels: { severity: warning, instance: p, limit: queue }
            exp_annotations: { summary: "p drops something because of the limit queue" }
