# `./x test`, `./x check` and `./x screenshots`.

# These parts run their tests in parallel and have deadlines, so each runs alone.
parallel_parts=(builds unit crates process services short-soak azure)
# These run one test at a time, so several run at once. The longest start first.
serial_parts=(kafka libraries receivers guests browser clients demo api ingress deploy oidc site)
extended_parts=("${parallel_parts[@]}" "${serial_parts[@]}" lint)
# On a slow machine, all of them would take longer than CI allows. It runs the first list, and one group of the second.
ci_parts=(unit crates site lint)
ci_groups=(
  'process'
  'services'
  'builds short-soak'
  'kafka azure clients api ingress deploy oidc'
  'receivers browser demo'
  'guests libraries'
)
# With SPRAG_PREPARE_ONLY, these parts only install their packages, and `guests` also compiles its tests.
parts_with_packages=(kafka receivers browser clients api ingress deploy oidc)

# What each part needs besides the compilers; see `find_missing`.
declare -A tools_of=(
  [core]="$nextest postgresql util-linux curl"
  [unit]="$nextest postgresql util-linux"
  [crates]="$nextest postgresql util-linux curl"
  [process]="$nextest postgresql util-linux curl pgbouncer"
  [services]="$nextest postgresql util-linux curl libfaketime rabbitmq pgbouncer tinyproxy collector groff systemd-analyze"
  [builds]="$nextest postgresql util-linux curl"
  [guests]='make'
  [libraries]='postgresql util-linux'
  [demo]=''
  [azure]=''
  [api]=''
  [clients]='apache dotnet openssl'
  [receivers]='dotnet nginx pgbouncer postgresql util-linux'
  [kafka]='java libssl make openssl postgresql util-linux'
  [browser]='chromium postgresql util-linux'
  [oidc]=''
  [ingress]='curl openssl'
  [deploy]='systemd-analyze'
  [site]='mdbook'
  [lint]="clippy shellcheck dotnet $cargo_deny"
)
tools_of[short-soak]=${tools_of[services]}

# nextest PROFILE ARGUMENT...
nextest() {
  install_tools "$nextest"
  cargo nextest run --workspace --profile "$@"
}

# The tests are compiled already. Cargo names a test that hangs, but does not end it.
cargo_test() { timeout --foreground --verbose 15m cargo test --quiet "$@"; }

test_core() {
  local status=0
  cargo_test "${core_library[@]}" || status=$?
  nextest default "${core_programs[@]}" -E "$core_tests"
  return "$status"
}

# `cargo test` must pass with only Rust, so the unit tests that need PostgreSQL are ignored, and run separately.
test_unit() {
  local status=0
  SPRAG_TEST_POSTGRES=unavailable cargo_test --no-fail-fast || status=$?
  nextest unit --run-ignored only
  return "$status"
}

test_crates() { nextest crates "${test_programs[@]}" -E "$crate_tests"; }
test_process() { nextest process --test process -E "$process_tests"; }
test_builds() { nextest builds "${test_programs[@]}" -E "$build_tests"; }

test_services() {
  local status=0
  nextest services "${test_programs[@]}" -E "$service_tests" || status=$?
  # All test binaries are compiled now.
  list_all_tests | tests/scripts/find-targets --check
  tests/scripts/planted-bugs --check
  return "$status"
}

# Prints a line of JSON with the unit tests, and one with the integration tests.
list_all_tests() {
  local list=(cargo nextest list --workspace --cargo-quiet --message-format json)
  "${list[@]}"
  echo
  "${list[@]}" "${test_programs[@]}"
}

# Separate Cargo workspaces.
test_guests() {
  # This would replace the flags of unoptimized.toml, without which the doctests do not link.
  unset RUSTFLAGS
  # The test hosts run workflows through it.
  local -x SPRAG
  SPRAG=$(realpath "$sprag")
  local cargo_test=(cargo test --release --quiet --config guests/testing/unoptimized.toml)
  cargo_test+=(--target-dir "$SPRAG_GUEST_TARGET" ${SPRAG_PREPARE_ONLY:+--no-run})
  "${cargo_test[@]}" --manifest-path guests/rust/Cargo.toml --all-features
  "${cargo_test[@]}" --manifest-path guests/workflows/rust/Cargo.toml
  "${cargo_test[@]}" --manifest-path samples/shop/src/orders/Cargo.toml
  guests/testing/run "$sprag"
}

test_libraries() { tests/orms/run "$sprag" --ci; }
test_demo() { ./x demo --exit --sprag "$sprag"; }
test_api() { SPRAG_TOOLS="$work/fuzz" tests/fuzz/run "$sprag" guests/out/test-ledger.wasm; }
test_browser() { SPRAG_TOOLS="$work/browser" tests/browser/run "$sprag" "$@"; }
test_clients() { SPRAG_TOOLS="$work/clients" tests/clients/run "$sprag" guests/out/test-replier.wasm; }
test_oidc() { SPRAG_TOOLS="$work/oidc" tests/oidc/run "$sprag"; }
test_ingress() { SPRAG_TOOLS="$work/ingress" tests/ingress/run "$sprag"; }

test_receivers() {
  SPRAG_TOOLS="$work/receivers" tests/services/run "$sprag"
  [ -z "${SPRAG_PREPARE_ONLY:-}" ] || return 0
  # That environment has the packages that the sample would otherwise install.
  "$work/receivers/python/bin/python" samples/billing/run --no-build --sprag "$sprag"
  "$sprag" test --no-build samples/billing
}

test_azure() {
  cargo build --workspace --quiet --example broker
  SPRAG_TOOLS="$work/azure" tests/sdk/run "$target/debug/examples" "$@"
}

test_kafka() {
  [ -n "${SPRAG_PREPARE_ONLY:-}" ] || compile_sprag_with_kafka
  SPRAG_TOOLS="$work/kafka" tests/kafka/run "$sprag_with_kafka" "$sprag" "$@"
}

test_deploy() {
  SPRAG_TOOLS="$work/deploy" tests/deploy/run "$sprag"
  [ -n "${SPRAG_PREPARE_ONLY:-}" ] || test_packages
}

test_lint() {
  local status=0
  tests/lint/run "$@" || status=$?
  cargo deny --log-level error check licenses bans sources
  return "$status"
}

compile_core_tests() {
  cargo test --no-run --quiet --workspace "${core_programs[@]}"
  cargo test --no-run --quiet "${core_library[@]}"
}

# The first command also compiles the examples that tests run.
compile_tests() {
  cargo test --no-run --quiet --workspace
  cargo test --no-run --quiet --workspace "${test_programs[@]}"
}

# announce_build PART...: the sizes are those of a clean clone.
announce_build() {
  log "${bold}The tests build${plain}"
  log "  the host, unless the demo has built it: about $host_disk in $target"
  if [ "$*" = core ]; then
    log "  five test programs: about 500 MB more"
    log "  handlers in Rust and JavaScript, with a compiler from npm: about 700 MB in $work"
  else
    log "  test programs: up to 3 GB more"
    log "  handlers in four languages, with compilers and test tools from several registries: up to 3 GB in $work"
  fi
  if [[ " $* " =~ \ (core|unit|crates|process|services|builds|short-soak)\  ]] && ! have cargo-nextest && ! have micromamba; then
    log "  cargo-nextest, from source; with micromamba installed, it is downloaded instead"
  fi
}

# prepare PART...: installs and builds what the parts need.
prepare() {
  local part tools=() wanted=" $* " rust_handlers
  for part; do read -ra tools <<<"${tools[*]} ${tools_of[$part]}"; done
  if [[ $* =~ ^(lint|site)$ ]]; then
    install_tools compilers "${tools[@]}"
    return
  fi
  announce_build "$@"
  install_tools compilers
  # These handlers do not need `sprag`, whose last crates leave a core unused.
  start_step --idle 'Compile the Rust test handlers' guests/test/build
  rust_handlers=$!
  compile_sprag
  # Installing tools and building handlers mostly use one core, or wait for downloads.
  if [[ $wanted =~ \ (unit|crates|process|services|builds|short-soak)\  ]]; then
    start_step --idle 'Compile the tests' compile_tests
  elif [[ $wanted == *' core '* ]]; then
    start_step --idle 'Compile the tests' compile_core_tests
  fi
  [[ ! $wanted =~ \ (services|builds|short-soak|azure|browser|clients|receivers)\  ]] ||
    start_step 'Build the sample handlers' build_sample_handlers
  install_tools "${tools[@]}"
  finish_step "$rust_handlers"
  if [ "$*" = core ]; then
    try_step 'Build the test handlers' build_core_handlers
  else
    try_step 'Build the test handlers' build_test_handlers
  fi
  finish_steps
  exit_if_failed
}

# Many tests sync a database after each message, which takes milliseconds on a disk. The soak uses the disk.
keep_temporary_files_in_memory() {
  local memory=/dev/shm free_kib options
  [[ -z ${TMPDIR:-}${SPRAG_SOAK:-} && -w $memory ]] || return 0
  free_kib=$(df -Pk "$memory" | awk 'NR == 2 { print $4 }')
  options=$(awk -v path="$memory" '$2 == path { print $4 }' /proc/mounts)
  # Tests run programs and map native code from their temporary directories.
  [[ $free_kib -lt $((4 << 20)) || $options == *noexec* ]] || export TMPDIR=$memory
}

prepare_part() { SPRAG_PREPARE_ONLY=1 "test_$1"; }

# install_part_packages PART...
install_part_packages() {
  local part
  for part in "${parts_with_packages[@]}"; do
    [[ " $* " != *" $part "* ]] || prepare_part "$part"
  done
}

# prepare_parts PART...: each of these steps mostly uses one core or waits for downloads, so they run at once. They have
# the priority of the lint, which ends with them. Later it would get little CPU time while it held Cargo's locks.
prepare_parts() {
  [[ " $* " != *' kafka '* ]] || start_step --idle 'Compile sprag with Kafka' compile_sprag_with_kafka
  [[ " $* " != *' guests '* ]] || start_step --idle 'Compile the tests of the SDKs' prepare_part guests
  start_step --idle 'Install the packages of the other parts' install_part_packages "$@"
  finish_steps
}

# run_parts PART...: a failure does not stop the other parts.
run_parts() {
  local part wanted=" $* " lint_options=()
  if [ $# -eq 1 ]; then
    try_step "Test: $1" "test_${1//-/_}"
    return
  fi
  [[ $wanted != *' core '* ]] || try_step 'Test: core' test_core
  # The clients part builds every .NET project, and fails on the same warnings.
  [[ $wanted != *' clients '* ]] || lint_options=(--no-dotnet-build)
  [[ $wanted != *' lint '* ]] || start_step --idle 'Test: lint' test_lint "${lint_options[@]}"
  [[ $wanted != *' builds '* ]] || try_step 'Test: builds' test_builds
  [[ $wanted != *' unit '* ]] || try_step 'Test: unit' test_unit
  [[ $wanted != *' crates '* ]] || try_step 'Test: crates' test_crates
  [[ $wanted != *' process '* ]] || try_step 'Test: process' test_process
  [[ $wanted != *' services '* ]] || try_step 'Test: services' test_services
  [[ $wanted != *' short-soak '* ]] || try_step 'Test: short-soak' test_short_soak
  # This part mostly waits, which lets the lint catch up.
  [[ $wanted != *' azure '* ]] || try_step 'Test: azure' test_azure
  prepare_parts "$@"
  for part in "${serial_parts[@]}"; do
    [[ $wanted == *" $part "* ]] || continue
    # One more part than cores, because each also waits.
    limit_steps "$(nproc)"
    start_step "Test: $part" "test_$part"
  done
  finish_steps
}

# The short part of the soak depends on other digits of the commit's id.
choose_ci_group() {
  local commit group
  commit=$(git rev-parse HEAD)
  group=${ci_groups[16#${commit:8:8} % ${#ci_groups[@]}]}
  log "Repeat it with: ./x test ${ci_parts[*]} $group (commit ${commit:0:8}; ./x test extended runs all groups)"
  echo "$group"
}

run_test() {
  local parts=() group
  while [ $# -gt 0 ]; do
    case $1 in
      extended) parts+=("${extended_parts[@]}") ;;
      ci)
        group=$(choose_ci_group)
        read -ra parts <<<"${parts[*]} ${ci_parts[*]} $group"
        ;;
      rust) parts+=(core builds unit crates process services) ;;
      *) [[ " ${!tools_of[*]} " == *" $1 "* ]] || break; parts+=("$1") ;;
    esac
    shift
  done
  if [ $# -gt 0 ]; then
    [[ ${parts[*]} =~ ^(|core builds unit crates process services)$ ]] || die "test: unknown part '$1'; see ./x help"
    run_filtered_tests "$@"
    return
  fi
  [ "${#parts[@]}" -gt 0 ] || parts=(core)
  with_huge_pages prepare "${parts[@]}"
  keep_temporary_files_in_memory
  with_huge_pages run_parts "${parts[@]}"
  exit_if_failed
}

run_check() { run_test lint; }

run_screenshots() {
  install_tools compilers chromium
  build_all
  step 'Take screenshots' test_browser --screenshots docs/screenshots
}
