# Assigns the Rust tests to tiers, as nextest filters. A test that no filter names is in the part `crates`.

# Only in the soak: rare mistakes in a project, whose tests compile a handler's dependencies or an interpreter again.
slow_build_tests='
  binary(guests) & test(/^new_and_build::(a_python_package_that_needs_native|two_rust_handlers_of_one_name)/)'

# Tests that run Cargo or npm, or compile an interpreter to native code. They run apart from all others, and before the
# service tests, which use the samples' cached code.
build_tests="(
  binary(guests) & test(/^(intl|new_and_build|node)::|^conformance::test_hosts::|^conformance::python::generators/)
  + binary(process) & test(/^(demo|first_handler)::|^dev_loop::first_steps|^scenarios::the_shop_and_the_bank/)
  + binary(process) & test(/^repositories::/) - test(/^repositories::slow::/)
) - ($slow_build_tests)"

# The store's conformance rules that CI also checks on SQL Server: at least one for each table and kind of conflict.
sql_server_rules='
  test(/a_batch_is_written|all_parts_of_a_write|a_changed_event_refuses|a_taken_event_id|a_read_that_changed/)
  + test(/a_decision_comes_back|a_lapsed_lease_is_taken|thirty_two_concurrent|concurrent_batches_and_fences/)
  + test(/survives_.*whole|rows_leave_in_order|a_failed_row_backs_off|a_handoff_is_kept|history_keeps/)
  + test(/values_versions|scans_are_in_byte_order|case_and_trailing_space|only_expired_keys|old_outcomes_go/)
  + test(/are_filtered|audit_is_filtered|failure_groups|one_open_action_per|a_pause_is_kept|rows_are_erased/)'

# Process tests that repeat a scenario of the embedded engine on PostgreSQL. CI has other tests of PostgreSQL's calls,
# schedules, canaries, repairs, handler SQL and kills.
repeated_on_postgresql='
  test(/^(ingress|masked_errors)::on_the_postgresql_engine$|^schedules::on_the_postgres_engine$/)
  + test(/^workflows::(protections::no_route_shows_a_marker_on_postgres|signals::on_postgresql)$/)
  + test(/^calls::waiting_calls_and_bodies_are_limited_on_postgresql$|^repair::races_and_bulk_repair_on_postgres$/)
  + test(/^workflows::(languages|overlap)::(javascript|python)_on_postgresql$/)
  + test(/^versions::canaries::a_withdrawal_keeps_refusals_on_postgres$|^bank::on_postgresql_/)'

# Only in the soak: scenarios and conformance suites that CI runs on another back end, or through another interface.
# Also the slowest builds, and searches that only end at their limit.
repeated_tests="
  binary(worker) & test(/::(postgres|sql_server)::/) - test(/^databases::|without_its_audit_line/)
  + binary(worker) & test(/::threaded_service_bus::/) - test(/^(order|stopping|scale)::/)
  + binary(sqlserver) & test(/^conformance::/) - ($sql_server_rules)
  + binary(sqlserver) & test(/^sql::by_the_text::sql::/) - test(/hosts_tables|handlers_to_end|with_its_record/)
  + binary(process) & ($repeated_on_postgresql)
  + binary(guests) & test(/^conformance::python::extensions/) + ($slow_build_tests)
  + binary(process) & test(/^compatibility::workflows::(javascript|python)_resumes_after_restoring/)
  + binary(process) & test(/^azure::searches_of_a_long_queue/)
  + binary(servicebus) & test(/^scans::a_dead_letter_beyond_the_limit/)
  + binary(process) & test(/^(repositories::slow|workflows::(python_builds|round_trips))::/)
  + binary(process) & test(/^bank::on_sql_server|bulk_repair_on_the_sql_server/)
  + (binary(embedded) + binary(sqlserver)) & test(/as_an_inbox::|transport_conformance::inbox_beside::/)"

# Only in the soak, which runs their long forms. CI has a test of each of these faults, the two atomic engines' scale,
# and hundreds of sessions on the gateway.
long_tests='
  binary(process) & test(/^failover::three_hosts_apply/)
  + binary(gateway) & test(/^crowd::a_thousand_connections/)
  + binary(worker) & test(/^scale::(memory|service_bus|threaded_service_bus)::/)'

# All tests of these crates are service tests.
service_crates=(sprag-gateway sprag-servicebus sprag-sqlserver sprag-cosmos)

# Tests that need a remote broker, another server than PostgreSQL, a fake database, a sample or root. Also long tests, and
# process tests of several hosts or of PostgreSQL, except those of compatibility.
service_tests="(
  $(printf 'package(%s) + ' "${service_crates[@]}") binary(postgres) & test(/^privileges::/)
  + binary(worker) & test(/::(service_bus|threaded_service_bus|postgres|sql_server)::|^crash_table::|a_slow_store/)
  + binary(embedded) & test(/_conformance::threaded::/)
  + binary(cli) & test(/^manual::/)
  + binary(process) & test(/^(azure|bank|deploy|deploys|entra|failover|hosts|interop|live_check|nimbus|otlp)::/)
  + binary(process) & test(/^(outage|payment_inbox|poolers|rabbitmq|repair|scenarios|strange_state|topology)::/)
  + binary(process) & test(/^(crash_limit|outbox|webhooks|workflows)::|^stalls::on_remote|sql_server|slow_link/)
  + binary(process) & test(/^(clock_skew|cluster|proxies|versions)::|postgres/) - test(/^compatibility::/)
  + test(/a_full_disk|a_folder_that_cannot_be_|resident_memory_is_flat|^sqlserver::purge::/)
) - ($build_tests) - ($repeated_tests) - ($long_tests)"

# These need no server but PostgreSQL.
local_tests="all() - ($build_tests) - ($repeated_tests) - ($long_tests) - ($service_tests)"

# The only test programs that `./x test` compiles.
core_binaries=(explorer worker guests process)

# The path of a message or a workflow on both engines, under simulated faults and real kills, and released data.
# Only the handlers of `build_core_handlers` are built for these tests.
core_tests="($local_tests) & (
  binary(explorer)
  + binary(worker) & test(/::(embedded|postgres_engine)::|^(simulation|workflows)::/)
    - test(/^(erasure|limits)::|service_bus|a_seed_repeats/)
  + binary(guests) & test(/^conformance::the_handler_in_(rust|javascript)_/)
  + binary(process) & test(/^(calls|compatibility|crash|platforms|reload|tidy|walk)::/) - test(python)
)"

crate_tests="($local_tests) - ($core_tests)"

# What `./x test FILTER` prepares when it matches one of these tests. `handlers` includes the `sprag` binary.
declare -A needed_by=(
  [postgresql]='rdeps(sprag-testkit) & kind(test) + package(sprag-testkit) + package(sprag-postgres)'
  [handlers]='binary(process) + binary(cli) + binary(guests) + binary(runtime) + test(/^simulation::/)'
  [example]='binary(embedded) & test(/^crash::/)'
  [samples]="binary(process) & (test(/^(bank|interop|payment_inbox|scenarios|workflows)::/) + ($build_tests))"
  [services]="(binary(process) + binary(cli)) - ($local_tests) - ($build_tests) + binary(servicebus) & test(websockets)"
)
