# Assigns the Rust tests to tiers, as nextest filters. A test that no filter names is a core test.

# Tests that run Cargo or npm, or compile an interpreter to native code. They run apart from all others, and before the
# service tests, which use the samples' cached code.
build_tests='
  binary(guests) & test(/^(intl|new_and_build|node)::|^conformance::test_hosts::|^conformance::python::generators/)
  + binary(process) & test(/^(demo|first_handler)::|^dev_loop::first_steps|^scenarios::the_shop_and_the_bank/)
  + binary(process) & test(/^repositories::/) - test(/^repositories::slow::/)'

# Only in the soak: scenarios and conformance suites that CI runs on another back end, or through another interface.
# Also the test that compiles Python extensions, which takes minutes.
repeated_tests='
  binary(worker) & test(/::sql_server::/) - test(/^databases::/)
  + binary(guests) & test(/^conformance::python::extensions/)
  + binary(servicebus) & test(/^scans::a_dead_letter_beyond_the_limit/)
  + binary(process) & test(/^repositories::slow::/)
  + binary(process) & test(/^bank::on_sql_server|bulk_repair_on_the_sql_server/)
  + (binary(embedded) + binary(sqlserver)) & test(/as_an_inbox::|transport_conformance::inbox_beside::/)'

# Tests that need a remote broker, another server than PostgreSQL, a fake database, a sample or root, and long ones.
service_tests="(
  binary(gateway) + binary(servicebus) + binary(sqlserver) + binary(cosmos)
  + binary(worker) & test(/::(service_bus|threaded_service_bus|postgres|sql_server)::|^crash_table::|a_slow_store/)
  + binary(embedded) & test(/_conformance::threaded::/)
  + binary(cli) & test(/^manual::/)
  + binary(process) & test(/^(azure|bank|deploy|deploys|entra|failover|hosts|interop|live_check|nimbus|otlp)::/)
  + binary(process) & test(/^(outage|payment_inbox|poolers|rabbitmq|repair|scenarios|strange_state|topology)::/)
  + binary(process) & test(/^(crash_limit|outbox|webhooks)::|^stalls::on_remote|sql_server|slow_link/)
  + binary(process) & test(/^versions::cluster::|^versions::canaries::.*postgres/)
  + test(/a_full_disk|a_folder_that_cannot_be_|resident_memory_is_flat|^sqlserver::purge::/)
) - ($build_tests) - ($repeated_tests)"

core_tests="all() - ($build_tests) - ($repeated_tests) - ($service_tests)"
