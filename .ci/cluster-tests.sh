# shellcheck shell=bash disable=SC2034 # .ci/run and .ci/soak read these.
# The groups of cluster tests that the stage `cluster` leaves to others.

# They need outside programs.
client_tests=(
    kafka::{clients::,commands::kcat,groups::consumer::,guide::,leaders::,oracle::,programs::,python::}
    security::{kafka,logins,namespaces,oauth}:: web::{console,pages,prometheus,secure}::
    backup::stores::s3_ tiering::records_in_s3
)
# They need the newest release.
compat_tests=(compat:: model::)
# Only `.ci/soak duplicates` runs these. The gate has the cheaper test of the same rule that each comment names.
duplicate_tests=(
    members::a_large_cluster members::replacements_finish racks::a_rack # shard::members, and the simulator's operator
    members::a_move_obeys_the_rate_limit                                # shard::move_pace
    shards::leaders_spread                                              # balance::tests
    appends::ten_thousand_producers                                     # shard::producer_eviction
    retention::a_node_that_was_down                                     # shard::snapshots
    retention::retention_by_age                                         # shard::granularity, shard::trims
    diverged::                                                          # shard::divergence
    unsure::a_majority                                                  # shard::unsure
    overload::                                                          # shard::overload
    requests::late_requests                                             # sim::requests
    racks::a_node_with_a_hung_disk                                      # shard::half_broken
    catch_up_that_takes_a_detour                                        # transport::peers, shard::link_room
    certificate_has_expired_hands_over_its_logs                         # shard::expired_certificates
)
