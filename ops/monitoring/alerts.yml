# Prometheus alert rules. They expect the scrape job to be named "ringwood".
groups:
  - name: ringwood
    rules:
      - alert: RingwoodNodeDown
        expr: up{job="ringwood"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped."
          description: "Run 'ringwood status'. Start the node, or replace it if its disk is lost."
      - alert: RingwoodNoLeader
        expr: ringwood_leaderless_replicas > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Logs on {{ $labels.instance }} have no leader."
          description: "They take no appends through this node. Check that it reaches a majority of their replicas."
      - alert: RingwoodCatalogNoLeader
        expr: ringwood_catalog_has_leader == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} sees no leader of the catalog."
          description: "Logs keep working, but leases and changes to the cluster wait. Start the nodes that are down."
      - alert: RingwoodUnderReplicated
        expr: ringwood_under_replicated_logs > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Logs led by {{ $labels.instance }} lack a replica."
          description: "They tolerate fewer failures. 'ringwood status' names the replicas."
      - alert: RingwoodReplicaNeedsAttention
        expr: ringwood_replicas{state=~"unsure|diverged"} > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has {{ $labels.state }} replicas."
          description: "See the replica states in the troubleshooting guide."
      - alert: RingwoodAlarm
        expr: ringwood_alarms > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has raised an alarm."
          description: "'ringwood status' shows its text."
      # Counts two-minute periods with elections, because one failover elects a leader for every log.
      - alert: RingwoodFrequentElections
        expr: count_over_time((sum without (cause) (increase(ringwood_elections_won_total{cause!~"startup|transfer"}[2m])) > 0)[15m:2m]) > 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps winning unplanned elections."
          description: "Look for packet loss, a starved CPU or a node that restarts. The console shows each cause."
      - alert: RingwoodSlowAppends
        expr: histogram_quantile(0.99, rate(ringwood_append_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Appends on {{ $labels.instance }} take over 100 ms at p99."
          description: "'ringwood check perf' names the slowest stage."
      - alert: RingwoodReplicationLag
        expr: ringwood_peer_lag_bytes > 64 * 1024 * 1024
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.peer }} is over 64 MiB behind {{ $labels.instance }}."
          description: "Check the follower's disk and network."
      - alert: RingwoodDiskFilling
        expr: ringwood_disk_available_bytes / ringwood_disk_size_bytes < 0.1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has less than 10 % of its disk free."
          description: "Appends are refused once it is full. Free space, trim logs or set retention."
      - alert: RingwoodCorruptionNotRepaired
        expr: ringwood_corruptions_found_total > ringwood_corruptions_repaired_total
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has corrupt data that is not repaired."
          description: "Start all nodes and run 'ringwood scrub'. Check the drive."
      - alert: RingwoodGossipKeyMismatch
        expr: rate(ringwood_gossip_packets_dropped_total{reason="wrong_key"}[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} receives gossip with a wrong key."
          description: "Give every node the same key."
      - alert: RingwoodConsumerFallingBehind
        expr: max without (instance) (ringwood_consumer_lag_records > 100000 and deriv(ringwood_consumer_lag_records[5m]) > 0)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Consumer group {{ $labels.group }} is falling behind."
          description: "'ringwood consumer describe' shows its lag by partition."
      - alert: RingwoodCertificateExpiring
        expr: ringwood_certificate_expires_soon == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.kind }} certificate of {{ $labels.instance }} expires soon."
          description: "'ringwood status' shows when. Replace its files; the node reloads them."
