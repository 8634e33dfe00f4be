# `./x soak`: the checks that are too long for CI, in parts that can run separately.

# The part NAME is the function soak_NAME. `planted-bugs` is last, because the next build has to undo its edits.
soak_descriptions='
suites        the parts of ./x test extended that no other part includes, because CI runs them only in turns
simulation    thousands of seeds of the fault simulation
model         20,000 generated workflows under faults, against the reference model
engines       long forms of the tests of the worker, the engines, the runtime and the other crates
kills         long forms of the process tests: hundreds of kills, reloads and database outages
cluster       several hosts under hundreds of faults, on PostgreSQL, RabbitMQ and Service Bus
workflows     the workflow suite in each language, with duplicates and a crash at every point
signals       workflows that are sent more signals than they may keep
retention     steady traffic through twelve retention periods, on both engines
backlogs      large runs, stalled downloads and a slow provider, on a host with 1 GiB
back-ends     scenarios and conformance suites that CI runs on another back end
variants      process tests that CI runs on another engine or in another language
stress        large messages, hundreds of sessions, and series of faults
compilers     long forms of the builds: Intl in many locales, Python extensions, and pnpm, Cargo and uv workspaces
samples       the demo in all languages, and the scenarios of the shop
refund        the refund agent with the AI SDK, against a fake model and under kills
rabbitmq      a RabbitMQ 4.2 cluster that loses a node
kafka         three Kafka brokers and two cells under faults, and the Kafka sample
postgresql    the PostgreSQL tests on version 18
libraries     all npm and PyPI packages of tests/libraries/libraries.toml
orms          all ORMs against their real drivers, and the dialect suite of SQLAlchemy
receivers     service handlers with every driver, a worker in Go, and a long history check
azure-faults  the Python, JavaScript and Rust SDKs for Service Bus under random faults
azure-orders  500 orders from the Python SDK through two hosts in connector mode, under kills and lost locks
azure-sdks    the Go and Java SDKs for Service Bus, and lock renewal
features      the optional azservicebus client, and Clippy with all features
console       50,000 events in the web console, and long fuzzing of the HTTP API
mutants       mutation testing of the state machine
packages      the demo from the wheel and the npm package
references    the generated SDK references
macos         a compile check for macOS on Arm
arm-build     a cross-build for Linux on Arm
arm           that build under QEMU
planted-bugs  bugs that the simulation must find'

# SPRAG_SOAK multiplies the numbers of seeds, kills and faults. Only the commands that have a long form get it.
soak_factor=${SPRAG_SOAK:-1}

# The Rust parts, as nextest filters. Each excludes the earlier ones, and together they run every test once.
soak_tests='none()'
declare -A soak_filters=()
add_soak_filter() {
  soak_filters[$1]="($2) - ($soak_tests)"
  soak_tests+=" + ($2)"
}

compiling_tests="($(in_module builds) + binary(guests))"
add_soak_filter model 'binary(worker) & test(/::simulation::model_/)'
add_soak_filter simulation "binary(worker) & $(in_module simulation) & $core_tests"
add_soak_filter compilers "$compiling_tests"
add_soak_filter workflows "$(in_module workflows::suite)"
add_soak_filter signals "$(in_module workflows::signals)"
# These have leases of seconds, so no busy tests run beside them.
add_soak_filter cluster "binary(process) & $(in_module 'services::(failover|hosts)')"
add_soak_filter stress "$stress_tests"
add_soak_filter variants "binary(process) & $variant_tests"
add_soak_filter back-ends "$variant_tests"
add_soak_filter kills 'binary(process)'
add_soak_filter engines 'all()'

# conda-forge's build has no translated messages.
postgresql_tests="(
  package(sprag-postgres) + binary(worker) & $(in_module postgres) + binary(process) & test(postgres)
  + binary(process) & $(in_module 'failover|hosts|live_check|migrations|outage|poolers|scenario_sql|upgrade|moving')
) - $compiling_tests - test(/sql_server|a_server_that_speaks_german/)"

# run_long_forms FILTER [NEXTEST ARGUMENT...]
run_long_forms() { SPRAG_SOAK=$soak_factor nextest soak -E "$@"; }

soak_suites() { ./x test kafka guests azure clients browser ingress deploy oidc; }

soak_simulation() {
  prepare_needs handlers
  run_long_forms "${soak_filters[simulation]}" --test worker "$@"
}

soak_model() {
  run_long_forms "${soak_filters[model]}" --test worker "$@"
}

soak_engines() {
  prepare_needs postgresql handlers example services
  [ $# -gt 0 ] || try_step 'Unit tests' run_long_forms 'all()'
  run_long_forms "${soak_filters[engines]}" "${test_programs[@]}" "$@"
}

soak_kills() {
  prepare_needs postgresql handlers samples services
  run_long_forms "${soak_filters[kills]}" --test process "$@"
}

soak_cluster() {
  install_tools rabbitmq
  prepare_needs postgresql handlers
  run_long_forms "${soak_filters[cluster]}" --test process "$@"
}

soak_workflows() {
  prepare_needs handlers samples
  run_long_forms "${soak_filters[workflows]}" --test process "$@"
}

soak_signals() {
  prepare_needs postgresql handlers samples
  run_long_forms "${soak_filters[signals]}" --test process "$@"
}

soak_retention() {
  prepare_needs postgresql handlers samples
  nextest soak --test process --run-ignored only --success-output final -E "$(in_module workflows::retention)" "$@"
}

soak_backlogs() {
  install_tools compilers
  compile_sprag
  tests/backlogs/run "$sprag"
}

soak_back_ends() {
  prepare_needs postgresql handlers samples services
  run_long_forms "${soak_filters[back-ends]}" "${test_programs[@]}" "$@"
}

soak_variants() {
  prepare_needs postgresql handlers samples services
  run_long_forms "${soak_filters[variants]}" --test process "$@"
  [ $# -gt 0 ] || SPRAG_SOAK=$soak_factor SPRAG=$(realpath "$sprag") node guests/testing/component.test.mjs
}

soak_stress() {
  prepare_needs postgresql handlers samples services
  run_long_forms "${soak_filters[stress]}" "${test_programs[@]}" "$@"
}

soak_compilers() {
  prepare_needs postgresql handlers samples
  NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-num-cpus} \
    run_long_forms "${soak_filters[compilers]}" --test guests --test process "$@"
}

soak_samples() {
  ./x demo --exit --all-languages
  (cd samples/shop && "$sprag" test)
}

soak_refund() {
  install_tools compilers
  compile_sprag
  step 'Build the refund agent' build_sample samples/refund
  try_step 'Check its types' tests/lint/run --only javascript
  SPRAG_BINARY=$sprag try_step 'Test it' node --test samples/refund/refund.test.mjs
}

soak_receivers() {
  prepare receivers
  install_tools go
  SPRAG_SOAK=$soak_factor test_receivers
}

soak_rabbitmq() {
  install_tools rabbitmq
  install_rabbitmq_4
  prepare_needs postgresql handlers
  PATH="$work/rabbitmq/bin:$PATH" RABBITMQ_BIN="$work/rabbitmq/lib/rabbitmq/sbin" \
    nextest soak --test process --run-ignored only -E "$(in_module services::rabbitmq)" "$@"
}

soak_kafka() {
  prepare kafka
  step 'Build the workflow handler' "$sprag" build guests/workflows/rust --out guests/out
  SPRAG_SOAK=$soak_factor try_step 'Test with Apache Kafka' test_kafka -p 'soak_*.py'
  SPRAG_SEEDS=0..$((300 * soak_factor)) try_step 'Simulate cells' nextest soak --lib -E 'package(sprag-kafka)'
}

test_with_postgresql() {
  nextest soak --lib --run-ignored all --no-tests pass -E 'package(sprag-postgres)' "$@" &&
    nextest soak "${test_programs[@]}" -E "$postgresql_tests" "$@"
}

soak_postgresql() {
  install_postgresql_18
  prepare_needs postgresql handlers samples services
  # The tests share a server through TMPDIR, where one of the older version may still run.
  local directory status=0
  directory=$(mktemp -d)
  chmod 755 "$directory"
  unset SPRAG_TEST_POSTGRES
  PATH="$work/postgresql-18/bin:$PATH" TMPDIR="$directory" test_with_postgresql "$@" || status=$?
  # The shared server stops and removes its files when it has been idle for 20 s.
  rmdir --ignore-fail-on-non-empty "$directory"
  return "$status"
}

soak_libraries() {
  install_tools compilers
  announce_compilers
  compile_sprag
  start_step 'npm packages' tests/libraries/run "$sprag" npm
  try_step 'PyPI packages' tests/libraries/run "$sprag" pypi
  finish_steps
}

soak_orms() {
  install_tools compilers postgresql util-linux
  announce_compilers
  compile_sprag
  start_step "SQLAlchemy's dialect suite" tests/orms/sqlalchemy-dialect/run
  try_step 'ORMs' env SPRAG_SOAK="$soak_factor" tests/orms/run "$sprag"
  finish_steps
}

soak_azure_faults() {
  install_tools compilers libssl
  compile_sprag
  # Here the variable is the duration of the faults, in seconds.
  SPRAG_SOAK=$((120 * soak_factor)) SPRAG_SEED="${SPRAG_SEED:-$RANDOM}" test_azure rust soak
}

soak_azure_orders() {
  prepare_needs postgresql handlers
  SPRAG_SEED="${SPRAG_SEED:-$RANDOM}" try_step 'Run the orders' test_azure orders
  try_step 'Throttle and freeze a connector' \
    nextest soak --test process --test servicebus --run-ignored only -E 'test(/connector::soak_/)'
}

soak_azure_sdks() {
  install_tools compilers go java
  compile_sprag
  test_azure go java renewal
}

soak_features() {
  install_tools compilers clippy libssl make "$nextest"
  try_step 'Test the azservicebus client' cargo nextest run "${optional_features[@]}" --test azservicebus
  OPENSSL_NO_VENDOR=1 try_step 'Run Clippy with all features' tests/lint/run --only rust --all-features
}

soak_console() {
  install_tools chromium
  prepare_needs handlers samples
  SPRAG_SOAK=1 try_step 'List 50,000 events' test_browser --only 'events in the list'
  SPRAG_FUZZ_EXAMPLES=${SPRAG_FUZZ_EXAMPLES:-$((100 * soak_factor))} SPRAG_SEED="${SPRAG_SEED:-$RANDOM}" \
    try_step 'Fuzz the API' test_api
}

soak_mutants() {
  install_tools rust python3 cargo-mutants@27.1.0
  tests/scripts/mutants "$work/mutants"
}

soak_planted_bugs() {
  install_tools rust python3
  tests/scripts/planted-bugs
}

# Without a part, nextest arguments select from all Rust tests.
run_matching_long_forms() { SPRAG_SOAK=$soak_factor NEXTEST_PROFILE=soak run_filtered_tests "$@"; }

# run_soak_part FUNCTION ARGUMENT...: runs in the subshell of a step, and fails if a step of its own has failed.
run_soak_part() {
  failed=()
  trap stop_steps EXIT
  "$@"
  exit_if_failed
}

list_soak_parts() {
  awk 'NF { name = $1; sub(/^[^ ]+ +/, ""); printf "      %-24s%s\n", name, $0 }' <<<"$soak_descriptions"
}

# A failure does not stop the later parts.
run_soak() {
  local all_parts parts=() part failures
  if [ "$*" = --list ]; then
    list_soak_parts
    return
  fi
  if [ "${1:-}" = --short ]; then
    run_short_soak "${@:2}"
    return
  fi
  [[ $soak_factor =~ ^[1-9][0-9]*$ ]] || die "soak: SPRAG_SOAK must be a positive number, not '$soak_factor'"
  unset SPRAG_SOAK
  mapfile -t all_parts < <(awk 'NF { print $1 }' <<<"$soak_descriptions")
  while [ $# -gt 0 ] && [[ " ${all_parts[*]} " == *" $1 "* ]]; do
    parts+=("$1")
    shift
  done
  if [ $# -gt 0 ] && [ "${#parts[@]}" -eq 0 ]; then
    step "Soak: $*" run_soak_part run_matching_long_forms "$@"
    return
  fi
  for part in "${parts[@]}"; do
    [[ $# -eq 0 || " ${!soak_filters[*]} rabbitmq postgresql retention " == *" $part "* ]] ||
      die "soak: '$1' is not a part, and '$part' takes no nextest arguments; see ./x soak --list"
  done
  [ "${#parts[@]}" -gt 0 ] || parts=("${all_parts[@]}")
  for part in "${parts[@]}"; do
    failures=${#failed[@]}
    try_step "Soak: $part" run_soak_part "soak_${part//-/_}" "$@"
    if [ "${#failed[@]}" -eq "$failures" ]; then times[-1]+=': passed'; else times[-1]+=': FAILED'; fi
  done
  exit_if_failed
}
