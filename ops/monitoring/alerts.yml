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
      - alert: RingwoodClockOffset
        expr: abs(ringwood_clock_offset_seconds) >= 10
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from its peers'."
          description: "Check time synchronisation. Retention waits while no majority of clocks agrees."
      # Counts two-minute periods with elections, because one failover elects a leader for every log.
      - alert: RingwoodFrequentElections
        expr: count_over_time((sum without (cause) (increase(ringwood_elections_won_total{cause!~"startup|transfer"}[2m])) > 0)[15m:2m]) > 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps winning unplanned elections."
          description: "Look for packet loss, a starved CPU or a node that restarts. The console shows each cause."
      - alert: RingwoodSlowAppends
        # The second part also counts appends that were refused or never acknowledged.
        expr: >-
          histogram_quantile(0.99, rate(ringwood_append_duration_seconds_bucket[5m])) > 0.1
          or rate(ringwood_append_slow_seconds_total[5m]) > 0.01
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Appends on {{ $labels.instance }} take over 100 ms at p99."
          description: "'ringwood check perf' names the cause and the node."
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
      - alert: RingwoodRackRisk
        expr: max by (job, log, rack) (ringwood_log_rack_risk) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The loss of rack {{ $labels.rack }} would stop {{ $labels.log }}."
          description: "'ringwood status' names all such logs, and what to do."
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
      - alert: RingwoodConsumerLostRecords
        expr: max without (instance) (max_over_time(ringwood_consumer_lost_records[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "Records were deleted before consumer group {{ $labels.group }} read them."
          description: "Raise the topic's retention, or delete the group if it is unused."
      - alert: RingwoodCertificateExpiring
        expr: ringwood_certificate_expires_soon == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.kind }} certificate of {{ $labels.instance }} expires soon."
          description: "'ringwood status' shows when. Replace its files; the node reloads them."
      - alert: RingwoodNotReadyForRestart
        expr: ringwood_start_problems > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has TLS files or settings that it cannot use."
          description: "'ringwood status' names them. Correct them before the node restarts."
      - alert: RingwoodBackupOverdue
        expr: time() - max by (job) (ringwood_last_backup_time_seconds > 0 or ringwood_last_backup_time_seconds{backups="required"}) > 26 * 3600
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "No backup has succeeded in the last 26 hours."
          description: "Check the job that runs 'ringwood backup create'."
      - alert: RingwoodRestoreUnfinished
        expr: max by (job) (ringwood_cluster_restoring_logs) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The clients of some logs have waited an hour for a restore."
          description: "'ringwood log list' shows the logs. Run 'ringwood backup restore-log' unless it is running."
      - alert: RingwoodCompactionFailing
        expr: ringwood_compaction_failing_logs > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot compact some logs."
          description: "They keep growing. The server log names them, and the cause."
      - alert: RingwoodTransactionOpenTooLong
        expr: max by (job) (ringwood_kafka_oldest_transaction_age_seconds) > 600
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A transaction has been open for over 10 minutes."
          description: "It holds back committed reads. Kafka's transactions tool lists and aborts it."
      - alert: RingwoodKafkaRequestsFailing
        expr: rate(ringwood_kafka_request_errors_total{error=~"KafkaStorageError|RequestTimedOut|NotEnoughReplicas.*|CoordinatorNotAvailable|UnknownServerError"}[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.api }} requests on {{ $labels.instance }} keep failing with {{ $labels.error }}."
          description: "Run 'ringwood status', and read the server log."
      - alert: RingwoodKafkaMemoryShort
        expr: avg_over_time(ringwood_kafka_memory_bytes[5m]) / ringwood_kafka_memory_limit_bytes > 0.9
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The Kafka listener of {{ $labels.instance }} is short of memory for {{ $labels.for }}."
          description: "Requests wait. Look for slow clients, set quotas or add nodes."
      - alert: RingwoodKafkaCoordinatorMemoryShort
        expr: ringwood_kafka_coordinator_memory_bytes / ringwood_kafka_coordinator_memory_limit_bytes > 0.9
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The coordinator is short of memory for {{ $labels.for }}."
          description: "It refuses new ones at the limit. Raise --kafka-group-memory or --kafka-transaction-memory."
      - alert: RingwoodKafkaConnectionsRefused
        expr: rate(ringwood_kafka_refused_connections_total[5m]) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has too many Kafka connections."
          description: "Look for a program that leaks clients, or add nodes."
      - alert: RingwoodKafkaLoginsFailing
        expr: rate(ringwood_kafka_failed_logins_total[5m]) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Logins with {{ $labels.method }} keep failing on {{ $labels.instance }}."
          description: "The server log shows where they come from."
      - alert: RingwoodOAuthKeysUnreadable
        expr: rate(ringwood_kafka_oauth_key_failures_total[10m]) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot read the OAuth provider's keys."
          description: "Logins fail once the provider rotates them. 'ringwood serve --check' shows the cause."
      - alert: RingwoodArchiveUnavailable
        expr: ringwood_archive_unavailable > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot use the archive."
          description: "Older records cannot be read, and the disks fill. 'ringwood status' shows the cause."
      - alert: RingwoodArchiveDamaged
        expr: ringwood_archive_damaged_logs > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has found a missing or corrupt object in the archive."
          description: "'ringwood status' names it. Put it back, or restore the log from a backup."
