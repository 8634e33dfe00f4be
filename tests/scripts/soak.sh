# `./x soak`.

# The tests that the soak repeats on the newest PostgreSQL. conda-forge's build has no translated messages.
postgresql_tests="(
  package(sprag-postgres) + binary(worker) & test(/::postgres::/)
  + binary(process) & test(/postgres|^(failover|hosts|live_check|migrations|outage|poolers|scenario_sql|upgrade)::/)
  + binary(process) & test(/^compatibility::moving::/)
) - ($build_tests) - test(/sql_server|a_server_that_speaks_german/)"

# Besides the repetitions, the tests that do more when SPRAG_SOAK is set.
soak_tests="($repeated_tests)
  + binary(process) & test(/^(bank|crash_limit|failover|hosts|outage|reload|repair|walk)::/) + package(sprag-amqp)
  + test(/^(accounting|azure|batching|counts|crash|order|scale|simulation|engine::hosts)::/)
  + test(/^intl::/)
  + test(/resident_memory_is_flat|output_limit_by_count|cut_again_and_again|a_counter_that_all|skipping_a_session/)"

test_mutants() { cargo mutants --config .config/mutants.toml --package sprag-core --gitignore true --output "$work"; }

test_rabbitmq_cluster() {
  install_rabbitmq_4
  PATH="$work/rabbitmq/bin:$PATH" RABBITMQ_BIN="$work/rabbitmq/lib/rabbitmq/sbin" \
    nextest soak --run-ignored only -E 'binary(process) & test(/^rabbitmq::/)'
}

test_newest_postgresql() {
  install_postgresql_18 || return
  # The tests share a server through TMPDIR, where one of the older version may still run.
  local directory status=0
  directory=$(mktemp -d)
  chmod 755 "$directory"
  env -u SPRAG_TEST_POSTGRES PATH="$work/postgresql-18/bin:$PATH" TMPDIR="$directory" \
    cargo nextest run --workspace --profile soak -E "$postgresql_tests" || status=$?
  # The shared server stops and removes its files when it has been idle for 20 s.
  rmdir --ignore-fail-on-non-empty "$directory"
  return "$status"
}

run_soak() {
  install_tools libssl go java chromium cargo-mutants@27.1.0
  prepare core services builds
  SPRAG_SOAK=1 try_step 'Soak: rust' nextest soak -E "$soak_tests" "$@"
  try_step 'Soak: RabbitMQ cluster' test_rabbitmq_cluster
  try_step 'Soak: PostgreSQL 18' test_newest_postgresql
  try_step 'Soak: libraries' tests/libraries/run "$sprag"
  try_step 'Soak: planted bugs' env -u SPRAG_SEED tests/scripts/planted-bugs
  try_step 'Soak: mutants' test_mutants
  SPRAG_SOAK=300 SPRAG_SEED="${SPRAG_SEED:-$RANDOM}" try_step 'Soak: azure' test_azure rust soak
  try_step 'Soak: azure with Go, Java and lock renewal' test_azure go java renewal
  SPRAG_SOAK=1 try_step 'Soak: browser' test_browser
  try_step 'Test: optional features' cargo nextest run "${optional_features[@]}"
  SPRAG_FUZZ_EXAMPLES=500 SPRAG_SEED="${SPRAG_SEED:-$RANDOM}" try_step 'Soak: api' test_api
  exit_if_failed
}
