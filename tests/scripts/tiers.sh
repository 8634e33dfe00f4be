# Assigns the Rust tests to tiers, as nextest filters. A test that no filter names is in the part `crates`.

# Only in the soak: rare mistakes in a project, and builds that CI has in another language or through another command.
# Each compiles the Rust SDK or several handlers again.
slow_build_tests='
  binary(guests) & test(/^new_and_build::(one_build_names_all_python_packages|two_rust_handlers_of_one_name)/)
  + binary(guests) & test(/^new_and_build::(rust$|a_rust_library_that_exports_no|a_changed_file_outside)/)
  + binary(guests) & test(/^new_and_build::(a_new_rust_project_keeps|mistakes_in_script_projects)/)
  + binary(guests) & test(/^intl::only_a_handler_that_uses_intl|^conformance::python::hash_order/)
  + binary(process) & test(/^repositories::an_editable_python_package/)
  + binary(process) & test(/^first_handler::(a_rust_handler_is_built|dev_builds_what_changes)/)
  + binary(process) & test(/^repositories::an_npm_workspace_is_tested|^environment::.*slow_/)'

# Tests that run Cargo or npm, or compile an interpreter to native code. They run apart from all others, and before the
# service tests, which use the samples' cached code.
build_tests="(
  binary(guests) & test(/^(intl|new_and_build|node)::|^conformance::test_hosts::|^conformance::python::(gen|top_level)/)
  + binary(process) & test(/^(demo|first_handler)::|^dev_loop::first_steps|^scenarios::the_shop_and_the_bank/)
  + binary(process) & test(/^(environment|repositories)::/) - test(/^repositories::slow::/)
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

# CI resumes every release on each of its engines, moves the newest one's backup, and resumes a released interpreter.
release_variants='
  test(/^compatibility::work_resumes_after_(moving_a_0_[12]_0|restoring_and_moving_a_0_3_0)_/)
  + test(/^compatibility::workflows::(python_resumes_from|javascript_resumes_from_a_0_4_0_postgresql)/)'

# CI runs each of these process tests on another engine or broker, or in another language.
process_variants='
  test(/^workflows::(languages|overlap)::rust_on_the_embedded_engine$|^workflows::repair::on_the_postgres_engine$/)
  + test(/^workflows::removal::postgres::(erasing_a_callee|deleting_a_queue|erasure_finds|dropping_a_dead_letter)/)
  + test(/^workflows::(removal::embedded::removed_messages_are_recovered|languages::python_on_the_embedded_engine)$/)
  + test(/^workflows::keys::(keys_survive_a_new_version|a_child_outlasts_host_crashes)_on_postgresql$/)
  + test(/^workflows::keys::keys_and_ids_survive_a_restore_on_the_embedded_engine$/)
  + test(/^workflows::(protections::tokens_are_enforced|timeouts::a_scheduled_signal).*_on_postgres/)
  + test(/^versions::canaries::new_types_are_routed.*_on_two_postgres_hosts$|^crash_limit::in_a_drain_on_service_bus$/)
  + test(/^migrations::the_fake_sql_server_gives_way|^live_check::fakes_of_sql_server/)
  + test(/^workflows::overlap::python_on_the_embedded_engine$|^crash_limit::on_service_bus_without_sessions$/)
  + test(/^payment_inbox::|^hosts::two_hosts_share_sessions_and_are_killed_in_turn$/)
  + test(/^workflows::(suite::rust_passes_the_suite|languages::javascript_on_the_embedded_engine)$/)
  + test(/^workflows::(slow_reader::|repeats::shared_keys_)on_the_embedded_engine$/)
  + test(/^(stalls::on_the_postgres|reserved_ids::on_the_postgresql)_engine$|^calls::calls_with_a_store_apart/)
  + test(/^migrations::postgres::down_sections|^platforms::the_main_job_runs_on_linux$/)
  + test(/^stalls::on_remote_rabbitmq|^rabbitmq::a_host_without_the_broker/)'

# CI runs all of these worker tests on the embedded engine. On PostgreSQL it keeps those of ordering, leases, commits
# and workflows, and on Service Bus those of ordering and settlement.
worker_variants='
  test(/^(actions|asking|ends|exchange|identity|intake|progress|records|unreadable)::(postgres_engine|service_bus)::/)
  + test(/^(collisions|handoff|lease|resubmission|tracking)::service_bus::/)
  + test(/^limits::(virtual_service_bus|virtual_memory)::|^limits::postgres_engine::other_keys_run_while_the_messages/)
  + test(/^erasure::own_postgres::(a_resubmission_at_any_step|messages_that_a_limit_holds_back)/)
  + test(/^accounting::(in_memory|on_postgresql|over_amqp)$/)'

# CI checks these rules on PostgreSQL.
sql_server_variants='
  test(/^hosts::(counters_of|hosts_|records_in|two_hosts_count|two_hosts_race_on_one_decision)/)
  + test(/^opening::(a_newer_schema|a_strange_table|an_older_schema|hosts_make|rights_that|what_is_missing)/)
  + test(/^trips::(a_search_goes_on|texts_of_every_length|who_waits_together)/)
  + test(/^sql::sql::/) - test(/hosts_tables|handlers_to_end|with_its_record|a_rollback|two_copies|values_come_back/)'

# Only in the soak, as its part `variants`. CI runs each conformance suite once per back end.
variant_tests="
  binary(process) & ($release_variants + $process_variants)
  + binary(worker) & ($worker_variants)
  + binary(sqlserver) & ($sql_server_variants)
  + binary(embedded) & test(/^(store|transport)_conformance::[a-z_0-9]+$/) - test(a_decision_holds_what_is_to_be)
  + binary(postgres) & test(/^conformance::as_an_inbox::/)
  + binary(servicebus) & test(/^conformance::/) - test(/^conformance::(simulated|engine)::/)
    - test(/::(a_rule_that_fails|only_what_is_old_and_ours|rules_run_on_a_namespace)/)"

# Only in the soak: scenarios and conformance suites that CI runs on another back end, or through another interface.
# Also the slowest builds, and searches that only end at their limit.
repeated_tests="
  ($variant_tests)
  + binary(worker) & test(/::(postgres|sql_server)::/) - test(/^databases::|without_its_audit_line/)
  + binary(worker) & test(/::threaded_service_bus::/) - test(/^(order|stopping|scale)::/)
  + binary(sqlserver) & test(/^conformance::/) - ($sql_server_rules)
  + binary(sqlserver) & test(/^sql::by_the_text::sql::/) - test(/hosts_tables|handlers_to_end|with_its_record/)
  + binary(process) & ($repeated_on_postgresql)
  + binary(guests) & test(/^conformance::python::(extensions|deferred)/) + ($slow_build_tests)
  + binary(process) & test(/^compatibility::workflows::(javascript|python)_resumes_after_restoring/)
  + binary(process) & test(/^azure::searches_of_a_long_queue/)
  + binary(servicebus) & test(/^scans::a_dead_letter_beyond_the_limit/)
  + binary(process) & test(/^(repositories::slow|workflows::python_builds)::/)
  + binary(process) & test(/^bank::on_sql_server|bulk_repair_on_the_sql_server/)
  + (binary(embedded) + binary(sqlserver)) & test(/as_an_inbox::|transport_conformance::inbox_beside::/)"

# Only in the soak, which runs their long forms. CI has a test of each of these faults, the two atomic engines' scale,
# and hundreds of sessions on the gateway.
long_tests='
  binary(process) & test(/^failover::three_hosts_apply|^workflows::orders::every_order/)
  + binary(process) & test(/^versions::large::/)
  + binary(explorer) & test(=failures_of_both_events_and_two_crashes)
  + binary(gateway) & test(/^crowd::a_thousand_connections/)
  + binary(worker) & test(/^scale::(memory|service_bus|threaded_service_bus)::/)'

# Only in the soak: these need large data or a series of faults. CI tests their features at a small size or under other
# faults. For example, it freezes a Kafka connector, and simulates crashes during a rollout.
stress_tests='
  binary(process) & test(/^limits::(large_messages_wait|listings_of_large|imports_are_limited)/)
  + binary(process) & test(/^outage::(a_line_that_is_slow|more_connections_wanted)|^hosts::a_broker_that_is_silent/)
  + binary(process) & test(/^bank::a_database_that_stands_still|^cluster::a_large_message_is_stored/)
  + binary(process) & test(/^rabbitmq::order_survives_a_frozen|^versions::cluster::shadow_promotion/)
  + binary(process) & test(/^workflows::(removal::starts_wait_visibly|moves::a_move_survives_a_crash)/)
  + binary(process) & test(/^versions::groups::(a_host_group_keeps_the_version|services_in_one|an_erasure_reaches)/)
  + (binary(process) & test(/^versions::groups::leaving::/) - test(/simulated_rollback|fresh_data_directories/))
  + binary(process) & test(/^workflows::hosts::a_host_group_keeps|^publishing::joining_or_leaving_a_group/)
  + binary(servicebus) & test(/^crowd::six_hundred|^scans::a_cancelled_replay/)
  + binary(worker) & test(/^simulation::a_seed_repeats|::a_small_tenant_does_not_wait_for_busy/)'
long_tests+=" + $stress_tests"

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
  + binary(process) & test(/^(clock_skew|cluster|proxies|publishing|versions)::|postgres/) - test(/^compatibility::/)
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
  [released]='binary(process) & test(/^compatibility::/) & test(python)'
  [example]='binary(embedded) & test(/^crash::/)'
  [samples]="binary(process) & (test(/^(bank|interop|payment_inbox|scenarios|workflows)::/) + ($build_tests))"
  [services]="(binary(process) + binary(cli)) - ($local_tests) - ($build_tests) + binary(servicebus) & test(websockets)"
)
