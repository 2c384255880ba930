# Run with 'promtool test rules'. Each alert fires for the instance "bad", and not for "good".
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="ringwood",instance="good"}', values: 1+0x20 }
      - { series: 'up{job="ringwood",instance="bad"}', values: 0+0x20 }
    alert_rule_test:
      - eval_time: 20m
        alertname: RingwoodNodeDown
        exp_alerts:
          - exp_labels: { severity: warning, job: ringwood, instance: bad }
            exp_annotations:
              summary: "bad cannot be scraped."
              description: "Run 'ringwood status'. Start the node, or replace it if its disk is lost."
  - interval: 1m
    input_series:
      - { series: 'ringwood_leaderless_replicas{job="ringwood",instance="good"}', values: 0 3 0+0x18 }
      - { series: 'ringwood_leaderless_replicas{job="ringwood",instance="bad"}', values: 3+0x20 }
    alert_rule_test:
      - eval_time: 20m
        alertname: RingwoodNoLeader
        exp_alerts:
          - exp_labels: { severity: critical, job: ringwood, instance: bad }
            exp_annotations:
              summary: "Logs on bad have no leader."
              description: "They take no appends through this node. Check that it reaches a majority of their replicas."
  - interval: 1m
    input_series:
      - { series: 'ringwood_catalog_has_leader{job="ringwood",instance="good"}', values: 1+0x20 }
      - { series: 'ringwood_catalog_has_leader{job="ringwood",instance="bad"}', values: 0+0x20 }
    alert_rule_test:
      - eval_time: 20m
        alertname: RingwoodCatalogNoLeader
        exp_alerts:
          - exp_labels: { severity: warning, job: ringwood, instance: bad }
            exp_annotations:
              summary: "bad sees no leader of the catalog."
              description: "Logs keep working, but leases and changes to the cluster wait. Start the nodes that are down."
  - interval: 1m
    input_series:
      - { series: 'ringwood_under_replicated_logs{job="ringwood",instance="good"}', values: 2+0x5 0+0x14 }
      - { series: 'ringwood_under_replicated_logs{job="ringwood",instance="bad"}', values: 2+0x20 }
    alert_rule_test:
      - eval_time: 20m
        alertname: RingwoodUnderReplicated
        exp_alerts:
          - exp_labels: { severity: warning, job: ringwood, instance: bad }
            exp_annotations:
              summary: "Logs led by bad lack a replica."
              description: "They tolerate fewer failures. 'ringwood status' names the replicas."
  - interval: 1m
    input_series:
      - { series: 'ringwood_replicas{job="ringwood",instance="good",state="diverged"}', values: 0+0x20 }
      - { series: 'ringwood_replicas{job="ringwood",instance="bad",state="diverged"}', values: 1+0x20 }
    alert_rule_test:
      - eval_time: 20m
        alertname: RingwoodReplicaNeedsAttention
        exp_alerts:
          - exp_labels: { severity: critical, job: ringwood, instance: bad, state: diverged }
            exp_annotations:
              summary: "bad has diverged replicas."
              description: "See the replica states in the troubleshooting guide."
  - interval: 1m
    input_series:
      - { series: 'ringwood_clock_offset_seconds{job="ringwood",instance="good"}', values: 60 2+0x19 }
      - { series: 'ringwood_clock_offset_seconds{job="ringwood",instance="ahead"}', values: 60+0x20 }
      - { series: 'ringwood_clock_offset_seconds{job="ringwood",instance="behind"}', values: -60+0x20 }
    alert_rule_test:
      - eval_time: 20m
        alertname: RingwoodClockOffset
        exp_alerts:
          - exp_labels: { severity: warning, job: ringwood, instance: ahead }
            exp_annotations:
              summary: "The clock of ahead differs from its peers'."
              description: "Check time synchronisation. Retention waits while no majority of clocks agrees."
          - exp_labels: { severity: warning, job: ringwood, instance: behind }
            exp_annotations:
              summary: "The clock of behind differs from its peers'."
              description: "Check time synchronisation. Retention waits while no majority of clocks agrees."
  - interval: 1m
    input_series:
      - { series: 'ringwood_alarms{job="ringwood",instance="good"}', values: 0+0x20 }
      - { series: 'ringwood_alarms{job="ringwood",instance="bad"}', values: 1+0x20 }
    alert_rule_test:
      - eval_time: 20m
        alertname: RingwoodAlarm
        exp_alerts:
          - exp_labels: { severity: warning, job: ringwood, instance: bad }
            exp_annotations:
              summary: "bad has raised an alarm."
              description: "'ringwood status' shows its text."
  - interval: 1m
    input_series:
      - { series: 'ringwood_elections_won_total{job="ringwood",instance="good",cause="timeout"}', values: 0+0x12 5000+0x7 }
      - { series: 'ringwood_elections_won_total{job="ringwood",instance="bad",cause="timeout"}', values: 0+1x20 }
    alert_rule_test:
      - eval_time: 20m
        alertname: RingwoodFrequentElections
        exp_alerts:
          - exp_labels: { severity: warning, job: ringwood, instance: bad }
            exp_annotations:
              summary: "bad keeps winning unplanned elections."
              description: "Look for packet loss, a starved CPU or a node that restarts. The console shows each cause."
  - interval: 1m
    input_series:
      - { series: 'ringwood_append_duration_seconds_bucket{job="ringwood",instance="good",le="0.1"}', values: 0+100x20 }
      - { series: 'ringwood_append_duration_seconds_bucket{job="ringwood",instance="bad",le="0.1"}', values: 0+50x20 }
      - { series: 'ringwood_append_duration_seconds_bucket{job="ringwood",instance="good",le="0.25"}', values: 0+100x20 }
      - { series: 'ringwood_append_duration_seconds_bucket{job="ringwood",instance="bad",le="0.25"}', values: 0+100x20 }
      - { series: 'ringwood_append_duration_seconds_bucket{job="ringwood",instance="good",le="+Inf"}', values: 0+100x20 }
      - { series: 'ringwood_append_duration_seconds_bucket{job="ringwood",instance="bad",le="+Inf"}', values: 0+100x20 }
      - { series: 'ringwood_append_slow_seconds_total{job="ringwood",instance="good"}', values: 0+0.1x20 }
      - { series: 'ringwood_append_slow_seconds_total{job="ringwood",instance="refusing"}', values: 0+6x20 }
    alert_rule_test:
      - eval_time: 20m
        alertname: RingwoodSlowAppends
        exp_alerts:
          - exp_labels: { severity: warning, job: ringwood, instance: bad }
            exp_annotations:
              summary: "Appends on bad take over 100 ms at p99."
              description: "'ringwood check perf' names the cause and the node."
          - exp_labels: { severity: warning, job: ringwood, instance: refusing }
            exp_annotations:
              summary: "Appends on refusing take over 100 ms at p99."
              description: "'ringwood check perf' names the cause and the node."
  - interval: 1m
    input_series:
      - { series: 'ringwood_peer_lag_bytes{job="ringwood",instance="good",peer="n2"}', values: 4096+0x20 }
      - { series: 'ringwood_peer_lag_bytes{job="ringwood",instance="bad",peer="n2"}', values: 100000000+0x20 }
    alert_rule_test:
      - eval_time: 20m
        alertname: RingwoodReplicationLag
        exp_alerts:
          - exp_labels: { severity: warning, job: ringwood, instance: bad, peer: n2 }
            exp_annotations:
              summary: "n2 is over 64 MiB behind bad."
              description: "Check the follower's disk and network."
  - interval: 1m
    input_series:
      - { series: 'ringwood_disk_available_bytes{job="ringwood",instance="good"}', values: 50+0x20 }
      - { series: 'ringwood_disk_available_bytes{job="ringwood",instance="bad"}', values: 5+0x20 }
      - { series: 'ringwood_disk_size_bytes{job="ringwood",instance="good"}', values: 100+0x20 }
      - { series: 'ringwood_disk_size_bytes{job="ringwood",instance="bad"}', values: 100+0x20 }
    alert_rule_test:
      - eval_time: 20m
        alertname: RingwoodDiskFilling
        exp_alerts:
          - exp_labels: { severity: critical, job: ringwood, instance: bad }
            exp_annotations:
              summary: "bad has less than 10 % of its disk free."
              description: "Appends are refused once it is full. Free space, trim logs or set retention."
  - interval: 1m
    input_series:
      - { series: 'ringwood_corruptions_found_total{job="ringwood",instance="good"}', values: 2+0x20 }
      - { series: 'ringwood_corruptions_found_total{job="ringwood",instance="bad"}', values: 2+0x20 }
      - { series: 'ringwood_corruptions_repaired_total{job="ringwood",instance="good"}', values: 2+0x20 }
      - { series: 'ringwood_corruptions_repaired_total{job="ringwood",instance="bad"}', values: 1+0x20 }
    alert_rule_test:
      - eval_time: 20m
        alertname: RingwoodCorruptionNotRepaired
        exp_alerts:
          - exp_labels: { severity: critical, job: ringwood, instance: bad }
            exp_annotations:
              summary: "bad has corrupt data that is not repaired."
              description: "Start all nodes and run 'ringwood scrub'. Check the drive."
  - interval: 1m
    input_series:
      - { series: 'ringwood_gossip_packets_dropped_total{job="ringwood",instance="good",reason="wrong_key"}', values: 7+0x20 }
      - { series: 'ringwood_gossip_packets_dropped_total{job="ringwood",instance="bad",reason="wrong_key"}', values: 0+60x20 }
    alert_rule_test:
      - eval_time: 20m
        alertname: RingwoodGossipKeyMismatch
        exp_alerts:
          - exp_labels: { severity: warning, job: ringwood, instance: bad, reason: wrong_key }
            exp_annotations:
              summary: "bad receives gossip with a wrong key."
              description: "Give every node the same key."
  - interval: 1m
    input_series:
      - { series: 'ringwood_consumer_lag_records{job="ringwood",instance="good",group="h"}', values: 900000-1000x20 }
      - { series: 'ringwood_consumer_lag_records{job="ringwood",instance="bad",group="g"}', values: 200000+1000x20 }
    alert_rule_test:
      - eval_time: 20m
        alertname: RingwoodConsumerFallingBehind
        exp_alerts:
          - exp_labels: { severity: warning, job: ringwood, group: g }
            exp_annotations:
              summary: "Consumer group g is falling behind."
              description: "'ringwood consumer describe' shows its lag by partition."
  - interval: 1m
    input_series:
      - { series: 'ringwood_consumer_lost_records{job="ringwood",instance="n1",group="earlier"}', values: 90 stale }
      - { series: 'ringwood_consumer_lost_records{job="ringwood",instance="n1",group="g"}', values: _x15 90 stale }
    alert_rule_test:
      - eval_time: 20m
        alertname: RingwoodConsumerLostRecords
        exp_alerts:
          - exp_labels: { severity: warning, job: ringwood, group: g }
            exp_annotations:
              summary: "Records were deleted before consumer group g read them."
              description: "Raise the topic's retention, or delete the group if it is unused."
  - interval: 1m
    input_series:
      - { series: 'ringwood_certificate_expires_soon{job="ringwood",instance="bad",kind="node"}', values: 0+0x20 }
      - { series: 'ringwood_certificate_expires_soon{job="ringwood",instance="bad",kind="ca"}', values: 1+0x20 }
    alert_rule_test:
      - eval_time: 20m
        alertname: RingwoodCertificateExpiring
        exp_alerts:
          - exp_labels: { severity: warning, job: ringwood, instance: bad, kind: ca }
            exp_annotations:
              summary: "The ca certificate of bad expires soon."
              description: "'ringwood status' shows when. Replace its files; the node reloads them."
  - interval: 1m
    input_series:
      - { series: 'ringwood_start_problems{job="ringwood",instance="good"}', values: 0+0x20 }
      - { series: 'ringwood_start_problems{job="ringwood",instance="bad"}', values: 1+0x20 }
    alert_rule_test:
      - eval_time: 20m
        alertname: RingwoodNotReadyForRestart
        exp_alerts:
          - exp_labels: { severity: warning, job: ringwood, instance: bad }
            exp_annotations:
              summary: "bad has TLS files or settings that it cannot use."
              description: "'ringwood status' names them. Correct them before the node restarts."
  - interval: 4m
    input_series:
      - { series: 'ringwood_last_backup_time_seconds{job="never"}', values: 0+0x410 }
      - { series: 'ringwood_last_backup_time_seconds{job="required",backups="required"}', values: 0+0x410 }
      - { series: 'ringwood_last_backup_time_seconds{job="recent"}', values: 9000+0x410 }
      - { series: 'ringwood_last_backup_time_seconds{job="ringwood"}', values: 60+0x410 }
    alert_rule_test:
      - eval_time: 27h
        alertname: RingwoodBackupOverdue
        exp_alerts:
          - exp_labels: { severity: warning, job: ringwood }
            exp_annotations:
              summary: "No backup has succeeded in the last 26 hours."
              description: "Check the job that runs 'ringwood backup create'."
          - exp_labels: { severity: warning, job: required }
            exp_annotations:
              summary: "No backup has succeeded in the last 26 hours."
              description: "Check the job that runs 'ringwood backup create'."
  - interval: 1m
    input_series:
      - { series: 'ringwood_compaction_failing_logs{job="ringwood",instance="good"}', values: 0+0x17 1 1 1 }
      - { series: 'ringwood_compaction_failing_logs{job="ringwood",instance="bad"}', values: 1+0x20 }
    alert_rule_test:
      - eval_time: 20m
        alertname: RingwoodCompactionFailing
        exp_alerts:
          - exp_labels: { severity: warning, job: ringwood, instance: bad }
            exp_annotations:
              summary: "bad cannot compact some logs."
              description: "They keep growing. The server log names them, and the cause."
  - interval: 1m
    input_series:
      - { series: 'ringwood_kafka_oldest_transaction_age_seconds{job="short"}', values: 50+0x20 }
      - { series: 'ringwood_kafka_oldest_transaction_age_seconds{job="ringwood",instance="bad"}', values: 0+60x20 }
    alert_rule_test:
      - eval_time: 20m
        alertname: RingwoodTransactionOpenTooLong
        exp_alerts:
          - exp_labels: { severity: warning, job: ringwood }
            exp_annotations:
              summary: "A transaction has been open for over 10 minutes."
              description: "It holds back committed reads. Kafka's transactions tool lists and aborts it."
  - interval: 1m
    input_series:
      - { series: 'ringwood_kafka_request_errors_total{job="ringwood",instance="good",api="JoinGroup",error="MemberIdRequired"}', values: 0+9x20 }
      - { series: 'ringwood_kafka_request_errors_total{job="ringwood",instance="bad",api="Produce",error="KafkaStorageError"}', values: 0+9x20 }
    alert_rule_test:
      - eval_time: 20m
        alertname: RingwoodKafkaRequestsFailing
        exp_alerts:
          - exp_labels: { severity: warning, job: ringwood, instance: bad, api: Produce, error: KafkaStorageError }
            exp_annotations:
              summary: "Produce requests on bad keep failing with KafkaStorageError."
              description: "Run 'ringwood status', and read the server log."
  - interval: 1m
    input_series:
      - { series: 'ringwood_kafka_memory_bytes{job="ringwood",instance="good",for="records"}', values: 50+0x20 }
      - { series: 'ringwood_kafka_memory_bytes{job="ringwood",instance="bad",for="records"}', values: 95+0x20 }
      - { series: 'ringwood_kafka_memory_limit_bytes{job="ringwood",instance="good",for="records"}', values: 100+0x20 }
      - { series: 'ringwood_kafka_memory_limit_bytes{job="ringwood",instance="bad",for="records"}', values: 100+0x20 }
    alert_rule_test:
      - eval_time: 20m
        alertname: RingwoodKafkaMemoryShort
        exp_alerts:
          - exp_labels: { severity: warning, job: ringwood, instance: bad, for: records }
            exp_annotations:
              summary: "The Kafka listener of bad is short of memory for records."
              description: "Requests wait. Look for slow clients, set quotas or add nodes."
  - interval: 1m
    input_series:
      - { series: 'ringwood_kafka_coordinator_memory_bytes{job="ringwood",instance="good",for="groups"}', values: 0+0x20 }
      - { series: 'ringwood_kafka_coordinator_memory_bytes{job="ringwood",instance="bad",for="groups"}', values: 95+0x20 }
      - { series: 'ringwood_kafka_coordinator_memory_limit_bytes{job="ringwood",instance="good",for="groups"}', values: 0+0x20 }
      - { series: 'ringwood_kafka_coordinator_memory_limit_bytes{job="ringwood",instance="bad",for="groups"}', values: 100+0x20 }
    alert_rule_test:
      - eval_time: 20m
        alertname: RingwoodKafkaCoordinatorMemoryShort
        exp_alerts:
          - exp_labels: { severity: warning, job: ringwood, instance: bad, for: groups }
            exp_annotations:
              summary: "The coordinator is short of memory for groups."
              description: "It refuses new ones at the limit. Raise --kafka-group-memory or --kafka-transaction-memory."
  - interval: 1m
    input_series:
      - { series: 'ringwood_kafka_refused_connections_total{job="ringwood",instance="good"}', values: 3+0x20 }
      - { series: 'ringwood_kafka_refused_connections_total{job="ringwood",instance="bad"}', values: 0+1x20 }
    alert_rule_test:
      - eval_time: 20m
        alertname: RingwoodKafkaConnectionsRefused
        exp_alerts:
          - exp_labels: { severity: warning, job: ringwood, instance: bad }
            exp_annotations:
              summary: "bad has too many Kafka connections."
              description: "Look for a program that leaks clients, or add nodes."
  - interval: 1m
    input_series:
      - { series: 'ringwood_kafka_failed_logins_total{job="ringwood",instance="good",method="scram"}', values: 0+1x20 }
      - { series: 'ringwood_kafka_failed_logins_total{job="ringwood",instance="bad",method="scram"}', values: 0+60x20 }
    alert_rule_test:
      - eval_time: 20m
        alertname: RingwoodKafkaLoginsFailing
        exp_alerts:
          - exp_labels: { severity: warning, job: ringwood, instance: bad, method: scram }
            exp_annotations:
              summary: "Logins with scram keep failing on bad."
              description: "The server log shows where they come from."
  - interval: 1m
    input_series:
      - { series: 'ringwood_kafka_oauth_key_failures_total{job="ringwood",instance="good"}', values: 0 1+0x19 }
      - { series: 'ringwood_kafka_oauth_key_failures_total{job="ringwood",instance="bad"}', values: 0+1x20 }
    alert_rule_test:
      - eval_time: 20m
        alertname: RingwoodOAuthKeysUnreadable
        exp_alerts:
          - exp_labels: { severity: warning, job: ringwood, instance: bad }
            exp_annotations:
              summary: "bad cannot read the OAuth provider's keys."
              description: "Logins fail once the provider rotates them. 'ringwood serve --check' shows the cause."
  - interval: 1m
    input_series:
      - { series: 'ringwood_archive_unavailable{job="ringwood",instance="good"}', values: 1 0+0x19 }
      - { series: 'ringwood_archive_unavailable{job="ringwood",instance="bad"}', values: 1+0x20 }
    alert_rule_test:
      - eval_time: 20m
        alertname: RingwoodArchiveUnavailable
        exp_alerts:
          - exp_labels: { severity: warning, job: ringwood, instance: bad }
            exp_annotations:
              summary: "bad cannot use the archive."
              description: "Older records cannot be read, and the disks fill. 'ringwood status' shows the cause."
  - interval: 1m
    input_series:
      - { series: 'ringwood_archive_damaged_logs{job="ringwood",instance="good"}', values: 1 0+0x19 }
      - { series: 'ringwood_archive_damaged_logs{job="ringwood",instance="bad"}', values: 1+0x20 }
    alert_rule_test:
      - eval_time: 20m
        alertname: RingwoodArchiveDamaged
        exp_alerts:
          - exp_labels: { severity: critical, job: ringwood, instance: bad }
            exp_annotations:
              summary: "bad has found a missing or corrupt object in the archive."
              description: "'ringwood status' names it. Put it back, or restore the log from a backup."
  - interval: 1m
    input_series:
      - { series: 'ringwood_cluster_restoring_logs{job="recent"}', values: 0+0x30 1+0x40 }
      - { series: 'ringwood_cluster_restoring_logs{job="ringwood"}', values: 2+0x70 }
    alert_rule_test:
      - eval_time: 70m
        alertname: RingwoodRestoreUnfinished
        exp_alerts:
          - exp_labels: { severity: warning, job: ringwood }
            exp_annotations:
              summary: "The clients of some logs have waited an hour for a restore."
              description: "'ringwood log list' shows the logs. Run 'ringwood backup restore-log' unless it is running."
  - interval: 1m
    input_series:
      - { series: 'ringwood_log_rack_risk{job="ringwood",instance="n1",log="orders-0",rack="a"}', values: 1+0x40 }
      - { series: 'ringwood_log_rack_risk{job="ringwood",instance="n2",log="orders-0",rack="a"}', values: 1+0x40 }
      - { series: 'ringwood_log_rack_risk{job="ringwood",instance="n1",log="repaired",rack="a"}', values: 1+0x20 }
    alert_rule_test:
      - eval_time: 35m
        alertname: RingwoodRackRisk
        exp_alerts:
          - exp_labels: { severity: warning, job: ringwood, log: orders-0, rack: a }
            exp_annotations:
              summary: "The loss of rack a would stop orders-0."
              description: "'ringwood status' names all such logs, and what to do."
