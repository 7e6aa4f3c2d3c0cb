# Alerts for operators. docs/operating.md explains each one and what to do.
groups:
  - name: rumormill
    rules:
      - alert: RumormillNodeDown
        expr: up{job="rumormill"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} ({{ $labels.role }}) does not answer"
      - alert: RumormillNotReady
        # The reason may change meanwhile, so it is no label of the alert.
        expr: rumormill_ready == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has not been ready for five minutes; GET /ready has the reason"
      - alert: RumormillNoQuorum
        expr: rumormill_quorum == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "seed {{ $labels.instance }} is not connected to a quorum: nobody joins, and nobody is voted dead"
      - alert: RumormillSeedNotVoting
        expr: rumormill_voting == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "seed {{ $labels.instance }} does not vote: it has not read what the others hold"
      - alert: RumormillSeedsDisagree
        expr: max(rumormill_members{role="seed"}) - min(rumormill_members{role="seed"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "the seeds' registries have differed for five minutes"
      - alert: RumormillManyDeaths
        expr: sum(delta(rumormill_members_dead{role="seed"}[10m])) / count(rumormill_members_dead{role="seed"}) > 0.2 * max(rumormill_members{role="seed"})
        labels: { severity: warning }
        annotations:
          summary: "more than a fifth as many members as there are were voted dead within ten minutes"
      - alert: RumormillNotRegistered
        expr: rumormill_registered == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "peer {{ $labels.instance }} is not registered"
      - alert: RumormillAlone
        expr: rumormill_neighbours == 0 and rumormill_members > 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "peer {{ $labels.instance }} has no link, and so hears nothing"
      - alert: RumormillDropping
        # These limits only pace a busy network, or turn its list of messages over. A real loss raises the next alert.
        expr: sum by (instance, limit) (increase(rumormill_dropped_total{limit!~"eager_.*|messages|own_unfetched|own_gone|gossip_flood|gossip_announced"}[10m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} drops something because of the limit {{ $labels.limit }}"
      - alert: RumormillMissedMessages
        expr: increase(rumormill_gossip_missed_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "peer {{ $labels.instance }} was too slow or too long away for some messages"
      - alert: RumormillLagging
        expr: rumormill_lag_seconds >= 10
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "peer {{ $labels.instance }} is {{ $value }} s behind"
      - alert: RumormillSlowDisk
        expr: rate(rumormill_disk_sync_seconds_sum[5m]) / rate(rumormill_disk_sync_seconds_count[5m]) > 0.2
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "the disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} for a sync"
      - alert: RumormillClockSkew
        expr: rumormill_clock_skew_seconds >= 10
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "the clock of {{ $labels.instance }} and another one differ by {{ $value }} s"
