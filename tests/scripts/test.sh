# `./x test`, `./x check` and `./x screenshots`.

extended_parts=(builds services guests libraries azure api clients browser oidc ingress deploy lint)

# What each part needs besides the compilers; see `find_missing`.
nextest=cargo-nextest@0.9.132
declare -A tools_of=(
  [core]="$nextest postgresql util-linux libfaketime curl"
  [services]="$nextest postgresql util-linux rabbitmq pgbouncer tinyproxy collector groff systemd-analyze"
  [builds]="$nextest postgresql util-linux curl"
  [guests]='make'
  [libraries]=''
  [azure]=''
  [api]=''
  [clients]='dotnet openssl'
  [browser]='chromium'
  [oidc]=''
  [ingress]='curl openssl'
  [deploy]='systemd-analyze'
  [lint]='clippy shellcheck dotnet libssl cargo-deny@0.19.0'
)

# nextest PROFILE ARGUMENT...
nextest() { cargo nextest run --workspace --profile "$@"; }

test_core() { nextest default -E "$core_tests"; }
test_services() { nextest services -E "$service_tests"; }
test_builds() { nextest builds -E "$build_tests"; }

# Separate Cargo workspaces.
test_guests() {
  local cargo_test=(cargo test --release --quiet --config guests/testing/unoptimized.toml)
  cargo_test+=(--target-dir "$SPRAG_GUEST_TARGET")
  "${cargo_test[@]}" --manifest-path guests/rust/Cargo.toml --all-features
  "${cargo_test[@]}" --manifest-path samples/shop/src/orders/Cargo.toml
  guests/testing/run "$sprag"
}

test_libraries() { tests/libraries/run "$sprag" --ci; }
test_azure() { SPRAG_TOOLS="$work/azure" tests/sdk/run "$target/debug/examples" "$@"; }
test_api() { SPRAG_TOOLS="$work/fuzz" tests/fuzz/run "$sprag" guests/out/test-ledger.wasm; }
test_clients() { SPRAG_TOOLS="$work/clients" tests/clients/run "$sprag" guests/out/test-replier.wasm; }
test_browser() { SPRAG_TOOLS="$work/browser" tests/browser/run "$sprag" "$@"; }
test_oidc() { SPRAG_TOOLS="$work/oidc" tests/oidc/run "$sprag"; }
test_ingress() { SPRAG_TOOLS="$work/ingress" tests/ingress/run "$sprag"; }
test_deploy() { SPRAG_TOOLS="$work/deploy" tests/deploy/run "$sprag"; }

test_lint() {
  local status=0
  tests/lint/run || status=$?
  cargo deny --log-level error check licenses bans sources
  return "$status"
}

# prepare PART...: installs and builds what the parts need.
prepare() {
  local part tools=(compilers) wanted=" $* "
  for part; do read -ra tools <<<"${tools[*]} ${tools_of[$part]}"; done
  install_tools "${tools[@]}"
  [ "$*" != lint ] || return 0
  announce_compilers
  compile_sprag
  # Building handlers mostly uses one core, or waits for downloads.
  [[ ! $wanted =~ \ (core|services|builds)\  ]] || start_background cargo test --workspace --no-run --quiet
  try_step 'Build the test handlers' build_test_handlers
  [[ ! $wanted =~ \ (services|builds|azure|browser)\  ]] || try_step 'Build the sample handlers' build_sample_handlers
  [ -z "$background" ] || finish_background 'Compile the tests'
  exit_if_failed
}

# The parts run one after another, so that none competes with another's tests. A failure does not stop the later parts.
run_test() {
  local parts=() part
  while [ $# -gt 0 ]; do
    case $1 in
      extended) parts+=("${extended_parts[@]}") ;;
      rust) parts+=(core builds services) ;;
      *) [[ " ${!tools_of[*]} " == *" $1 "* ]] || break; parts+=("$1") ;;
    esac
    shift
  done
  if [ $# -gt 0 ]; then
    [[ ${parts[*]} =~ ^(|core builds services)$ ]] || die "test: unknown part '$1'; see ./x help"
    prepare core services builds
    step 'Test: rust' nextest default "$@"
    return
  fi
  [ "${#parts[@]}" -gt 0 ] || parts=(core)
  prepare "${parts[@]}"
  for part in "${parts[@]}"; do
    # The parts from `libraries` on leave a core idle and need no lock on the target directory. Clippy fills its cache
    # meanwhile, at the lowest priority.
    [[ $part != libraries || ${parts[*]} != *'libraries azure '*' lint' ]] ||
      start_background cargo clippy --workspace --all-targets --all-features --quiet
    [[ $part != lint || -z $background ]] || finish_background 'Run Clippy'
    try_step "Test: $part" "test_$part"
  done
  exit_if_failed
}

run_check() { run_test lint; }

run_screenshots() {
  install_tools compilers chromium
  build_all
  step 'Take screenshots' test_browser --screenshots docs/screenshots
}
