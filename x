#!/usr/bin/env bash
# Builds, tests and packages Sprag. `./x help` lists the commands.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"

# Downloaded tools, handler build output and logs. Safe to delete.
work="$PWD/.work"
mkdir -p "$work"
export SPRAG_TOOLS="${SPRAG_TOOLS:-$work/tools}"
export SPRAG_GUEST_TARGET="${SPRAG_GUEST_TARGET:-$SPRAG_TOOLS/rust}"
target="${CARGO_TARGET_DIR:-$PWD/target}"
# Builds and tests share native code.
export SPRAG_CACHE="${SPRAG_CACHE:-$target/tests-compiled}"
sprag="$target/debug/sprag"
shop=samples/shop

usage() {
  cat <<'TEXT'
./x demo [--exit] [--keep]    Build and run the shop sample, send it orders and show the results
      --exit                  then resubmit the failed order, check the results and stop
      --keep                  keep the data of the previous run
./x test [PART...]            Run all checks, or only the named parts:
      rust                    unit, integration and process tests
      guests                  tests of the handler SDKs, the templates and the shop sample
      azure                   the Azure Service Bus SDKs against the embedded broker
      api                     the HTTP API under a fuzzer
      browser                 the web console in Chromium
      oidc                    tokens from an OpenID Connect provider
      deploy                  the systemd unit and the Kubernetes manifests
      lint                    formatting, linters and type checks
./x test FILTER...            Run matching Rust tests; the arguments go to cargo nextest
./x check                     Run ./x test lint, and cargo-deny if it is installed
./x soak                      Run the long forms of the tests
./x bench [--quick] [--json FILE] [--only PART]
                              Run the benchmarks of docs/performance.md
./x package [--profile NAME]  Write the tarball, the .deb and the SDK packages to dist/ (default profile: release)
./x screenshots               Regenerate docs/screenshots
./x setup                     Build sprag and the handlers that the tests use

Missing tools are installed on first use: Debian packages (as root or with sudo), and the rest into .work/.
TEXT
}

# --- Output ---

if [ -t 2 ] && [ -z "${NO_COLOR:-}" ]; then
  bold=$'\e[1m' dim=$'\e[2m' red=$'\e[31m' green=$'\e[32m' plain=$'\e[0m'
else
  bold='' dim='' red='' green='' plain=''
fi

log() { printf '%s\n' "$*" >&2; }
die() { log "${red}x: $*${plain}"; exit 1; }

times=()
failed=()
background=''

# try_step TITLE COMMAND...: runs and times the command. A failure is recorded in `failed`.
try_step() {
  local title=$1 started=$SECONDS status
  shift
  log "${bold}▶ $title${plain}"
  # `"$@" || status=$?` would disable errexit inside the command, which would then continue after a failure.
  set +e
  (set -e; "$@")
  status=$?
  set -e
  record_step "$title" "$status" $((SECONDS - started))
}

record_step() {
  local title=$1 status=$2 took=$3
  times+=("$(printf '%6s s  %s' "$took" "$title")")
  if [ "$status" -eq 0 ]; then
    log "${green}✓ $title${plain} ${dim}($took s)${plain}"
  else
    log "${red}✗ $title${plain} ${dim}(exit code $status after $took s)${plain}"
    failed+=("$title")
  fi
}

exit_if_failed() { [ "${#failed[@]}" -eq 0 ] || die "failed:$(printf ' "%s"' "${failed[@]}")"; }

# step TITLE COMMAND...: a step that later steps depend on.
step() {
  try_step "$@"
  exit_if_failed
}

# start_background COMMAND...: gives the command the CPU time that the following steps leave unused.
start_background() {
  : >"$work/background.log"
  # A process group of its own, so that an interrupted run can end all of it.
  set -m
  nice -n 19 "$@" </dev/null >>"$work/background.log" 2>&1 &
  background=$!
  set +m
}

# finish_background TITLE: waits for that command and reports it as a step.
finish_background() {
  local started=$SECONDS status=0
  log "${bold}▶ $1${plain}"
  tail -n +1 --pid "$background" -f "$work/background.log" >&2
  wait "$background" || status=$?
  background=''
  record_step "$1" "$status" $((SECONDS - started))
}

show_times() {
  [ "${#times[@]}" -gt 0 ] || return 0
  log
  log "${bold}Time${plain}"
  printf '%s\n' "${times[@]}" | tee "$work/times.txt" >&2
}

# --- Prerequisites ---

have() { command -v "$1" >/dev/null 2>&1; }

# apt PACKAGE...: installs Debian packages. Fails without apt-get or without permission.
apt() {
  have apt-get || return 1
  local as=()
  if [ "$(id -u)" -ne 0 ]; then
    sudo -n true 2>/dev/null || return 1
    as=(sudo -n)
  fi
  log "  installing with apt: $*"
  if [ -z "${apt_updated:-}" ]; then
    "${as[@]}" apt-get update -qq >&2 || log "  apt-get update failed; using the existing package lists"
    apt_updated=yes
  fi
  "${as[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" >&2
}

have_rust_target() { [ -d "$(rustc --print target-libdir --target "$1" 2>/dev/null)" ]; }

# Whether one of the two Rust toolchains that `sprag build` supports can compile for WebAssembly.
rust_for_wasm() {
  have_rust_target wasm32-unknown-unknown ||
    { [ -x /usr/bin/cargo ] && [ -e /usr/lib/rustlib/src/rust/library/std/Cargo.toml ] && have wasm-ld-19; }
}

install_compilers() {
  have cargo || die "Rust is missing: install it from https://rustup.rs"
  have cc || apt gcc libc6-dev || die "a C compiler is missing: install gcc or clang"
  { have node && have npm; } || apt nodejs npm || die "Node.js and npm are missing: see https://nodejs.org"
  have python3 || apt python3 || die "Python is missing: install python3"
  python3 -c 'import ensurepip, venv' 2>/dev/null || apt python3-venv ||
    die "Python's venv module is missing: install python3-venv"
  local wasm
  for wasm in wasm32-wasip2 wasm32-unknown-unknown; do
    have_rust_target "$wasm" || { have rustup && timeout 300 rustup target add "$wasm" >&2; } ||
      log "  cannot add the Rust target $wasm"
  done
  # Without rustup's targets, Debian's toolchain compiles the standard library from source.
  rust_for_wasm || { apt rustc-web cargo-web rust-web-src lld-19 && rust_for_wasm; } ||
    die "Rust cannot target WebAssembly: run 'rustup target add wasm32-wasip2 wasm32-unknown-unknown'"
}

# install_test_tools PART...
install_test_tools() {
  local part
  for part; do
    case $part in
      rust)
        have cargo-nextest || cargo install --locked cargo-nextest
        [ -n "${SPRAG_TEST_POSTGRES:-}" ] || install_postgresql
        install_rabbitmq
        install_collector
        have pgbouncer || [ -x /usr/sbin/pgbouncer ] || apt pgbouncer || die "PgBouncer is missing: install pgbouncer"
        have tinyproxy || apt tinyproxy-bin || die "Tinyproxy is missing: install tinyproxy"
        # The tests render man pages and run the host in namespaces.
        have groff || apt groff || die "groff is missing: install groff"
        have unshare || apt util-linux || die "unshare is missing: install util-linux"
        install_systemd
        ;;
      guests) have make || apt make || die "make is missing: install make" ;;
      azure) install_openssl_headers ;;
      lint)
        install_openssl_headers
        have shellcheck || apt shellcheck || die "ShellCheck is missing: install shellcheck"
        { cargo clippy --version && rustfmt --version; } >/dev/null || rustup component add clippy rustfmt
        ;;
      browser) install_chromium ;;
      deploy) install_systemd ;;
    esac
  done
}

install_systemd() { have systemd-analyze || apt systemd || die "systemd-analyze is missing: install systemd"; }

# An OpenTelemetry collector for tests/tests/otlp.rs. The wheel contains the executable.
install_collector() {
  [ -z "${SPRAG_COLLECTOR:-}" ] && [ ! -x "$work/collector/rotel/rotel-agent" ] || return 0
  rm -rf "$work/collector"
  python3 -m venv "$work/collector/venv"
  "$work/collector/venv/bin/python" -m pip install --quiet --disable-pip-version-check --no-deps \
    --target "$work/collector" rotel==0.0.1a15 ||
    die "cannot install the OpenTelemetry collector: install rotel from PyPI and set SPRAG_COLLECTOR to its rotel-agent"
}

# Tests and benchmarks start their own server (tests/testkit/src/databases).
install_postgresql() {
  have postgres || compgen -G '/usr/lib/postgresql/*/bin/postgres' >/dev/null || apt postgresql ||
    die "the PostgreSQL server is missing: install postgresql, or (for tests) set SPRAG_TEST_POSTGRES to a server's URL"
}

# Tests and benchmarks start their own node with samples/rabbitmq/local-rabbitmq.
install_rabbitmq() {
  if [ ! -x "${RABBITMQ_BIN:-/usr/lib/rabbitmq/bin}/rabbitmq-server" ]; then
    apt rabbitmq-server ||
      die "RabbitMQ is missing: install rabbitmq-server, or set RABBITMQ_BIN to its script directory"
    log "  The package's service listens on all interfaces and is not needed: systemctl disable --now rabbitmq-server"
  fi
  /usr/bin/python3 -c 'import pika' 2>/dev/null || apt python3-pika || die "pika is missing: install python3-pika"
}

install_chromium() {
  [ -n "${SPRAG_CHROMIUM:-}" ] || have chromium || have chromium-browser || have google-chrome || apt chromium ||
    die "Chromium is missing: install chromium, or set SPRAG_CHROMIUM to a compatible browser"
}

# Only the azservicebus crate needs OpenSSL, through its HTTP client.
install_openssl_headers() {
  { have pkg-config && pkg-config --exists openssl; } || apt libssl-dev pkg-config ||
    die "the OpenSSL headers are missing (the azservicebus crate needs them): install libssl-dev and pkg-config"
}

# --- Building ---

# build_handlers OUT PROJECT...
build_handlers() { "$sprag" build "${@:2}" --out "$1"; }

build_guests() {
  guests/test/build
  build_handlers guests/out guests/conformance
  build_handlers "$shop/handlers" "$shop/src"
  build_handlers samples/bank/handlers samples/bank/src
  build_handlers samples/payment/handlers samples/payment/src
  build_handlers samples/interop/handlers samples/interop/src
  build_handlers samples/rabbitmq/handlers samples/rabbitmq/src
}

# Cargo derives the features of dependencies from the selected packages and targets.
# `--workspace --examples` selects the same features as the tests, so that nothing is compiled twice.
compile_workspace() { step 'Compile sprag' cargo build --workspace --bins --examples "$@"; }

build_all() {
  compile_workspace "$@"
  step 'Build test and sample handlers' build_guests
}

run_setup() {
  step 'Install compilers' install_compilers
  build_all
}

# --- Tests ---

all_parts=(rust guests azure api browser oidc deploy lint)

test_rust() { cargo nextest run --workspace "$@"; }

# Separate Cargo workspaces.
test_guests() {
  local cargo_test=(cargo test --release --quiet --target-dir "$SPRAG_GUEST_TARGET")
  "${cargo_test[@]}" --manifest-path guests/rust/Cargo.toml --all-features
  "${cargo_test[@]}" --manifest-path "$shop/src/orders/Cargo.toml"
  guests/testing/run "$sprag"
}

# test_azure [SECONDS [SUITE...]]: each SDK runs for SECONDS while the broker is killed and connections are cut.
test_azure() { SPRAG_SOAK=${1:-20} SPRAG_TOOLS="$work/azure" tests/sdk/run "$target/debug/examples" "${@:2}"; }

test_api() { SPRAG_TOOLS="$work/fuzz" tests/fuzz/run "$sprag" guests/out/test-ledger.wasm; }
test_browser() { SPRAG_TOOLS="$work/browser" tests/browser/run "$sprag" "$@"; }
test_oidc() { SPRAG_TOOLS="$work/oidc" tests/oidc/run "$sprag"; }
test_deploy() { SPRAG_TOOLS="$work/deploy" tests/deploy/run "$sprag"; }

selected() { [[ " ${parts[*]} " == *" $1 "* ]]; }

# Every part runs even after another has failed, so that one run reports all failures.
run_test() {
  local parts=() part
  while [ $# -gt 0 ] && [[ " ${all_parts[*]} " == *" $1 "* ]]; do
    parts+=("$1")
    shift
  done
  if [ $# -gt 0 ]; then
    [ "${parts[*]:-rust}" = rust ] || die "test: unknown part '$1'; the parts are: ${all_parts[*]}"
    parts=(rust)
  fi
  [ "${#parts[@]}" -gt 0 ] || parts=("${all_parts[@]}")

  step 'Install compilers' install_compilers
  step 'Install test tools' install_test_tools "${parts[@]}"
  if [ "${parts[*]}" != lint ]; then
    compile_workspace
    ! selected rust || start_background cargo test --workspace --no-run --quiet
    try_step 'Build test and sample handlers' build_guests
    ! selected rust || finish_background 'Compile tests'
    exit_if_failed
  fi
  if selected rust; then
    try_step 'Test: rust' test_rust "$@"
    # nextest does not run documentation examples.
    [ $# -gt 0 ] || try_step 'Test: rust documentation' cargo test --workspace --doc --quiet
  fi
  ! selected guests || try_step 'Test: guests' test_guests
  # Clippy locks the build directories that the parts above use.
  ! selected lint || start_background tests/lint/run
  for part in azure api browser oidc deploy; do
    ! selected "$part" || try_step "Test: $part" "test_$part"
  done
  ! selected lint || finish_background 'Test: lint'
  exit_if_failed
}

run_check() {
  run_test lint
  if have cargo-deny; then
    step 'Check dependency licences and sources' cargo deny --log-level error check licenses bans sources
  else
    log 'Skipped the dependency check: cargo-deny is not installed'
  fi
}

run_screenshots() {
  run_setup
  step 'Install Chromium' install_chromium
  step 'Take screenshots' test_browser --screenshots docs/screenshots
}

# The optional features change the features of shared dependencies, so they get their own target directory.
optional_features=(--target-dir "$work/azservicebus" -p sprag-servicebus --features 'azservicebus,azure-identity')

test_mutants() {
  local PATH="$PATH:$work/mutants/bin"
  have cargo-mutants || cargo install --locked --debug --root "$work/mutants" cargo-mutants@27.1.0
  cargo mutants --config .config/mutants.toml --package sprag-core --gitignore true --output "$work"
}

run_soak() {
  run_setup
  step 'Install test tools' install_test_tools rust azure browser
  SPRAG_SOAK=1 try_step 'Soak: rust' test_rust --profile soak "$@"
  try_step 'Soak: mutants' test_mutants
  try_step 'Soak: azure' test_azure 300 soak
  SPRAG_SOAK=1 try_step 'Soak: browser' test_browser
  try_step 'Test: optional features' cargo nextest run "${optional_features[@]}"
  SPRAG_FUZZ_EXAMPLES=500 SPRAG_FUZZ_SEED="${SPRAG_FUZZ_SEED:-$RANDOM}" try_step 'Soak: api' test_api
  exit_if_failed
}

# --- Benchmarks ---

run_bench() {
  local options=() part=''
  while [ $# -gt 0 ]; do
    case $1 in
      # `cargo bench` runs in the package's directory.
      --json) [ $# -ge 2 ] || die "bench: --json needs a file"; options+=(--json "$(realpath -m "$2")"); shift ;;
      --only) [ $# -ge 2 ] || die "bench: --only needs a part"; part=$2; options+=("$1") ;;
      *) options+=("$1") ;;
    esac
    shift
  done
  if [ "$part" = clients ]; then
    install_openssl_headers
    step 'Benchmark: Service Bus clients' cargo bench "${optional_features[@]}" --bench clients -- "${options[@]}"
    return
  fi
  sprag="$target/release/sprag"
  step 'Install compilers' install_compilers
  build_all --release
  # The first benchmark creates the JSON file and the others add to it.
  local amqp='ready|send|batches|receive|crowd' inbox='coalescing|purge|hosts' languages='reload|restate'
  local shapes='servicebus|backlog|recording|rabbitmq|scale-out|million|steady'
  local bench=(cargo bench --workspace --bench)
  [[ ! $part =~ ^(|inbox-cost|$inbox|$shapes)$ ]] || step 'Install PostgreSQL' install_postgresql
  [[ ! $part =~ ^(|rabbitmq|steady)$ ]] || step 'Install RabbitMQ' install_rabbitmq
  [[ ! $part =~ ^(|restate)$ ]] || have wrk || apt wrk || die "wrk is missing: install wrk"
  [[ $part =~ ^($amqp|$inbox|$languages|$shapes)$ ]] || step 'Benchmark: host' "${bench[@]}" speed -- "${options[@]}"
  [[ ! $part =~ ^(|$amqp)$ ]] || step 'Benchmark: AMQP broker' "${bench[@]}" amqp -- "${options[@]}"
  [[ ! $part =~ ^(|$inbox)$ ]] || step 'Benchmark: PostgreSQL inbox' "${bench[@]}" inbox -- "${options[@]}"
  [[ ! $part =~ ^(|$languages)$ ]] || step 'Benchmark: languages' tests/benches/languages/run "$sprag" "${options[@]}"
  [[ ! $part =~ ^(|$shapes)$ ]] || step 'Benchmark: workload shapes' tests/benches/shapes/run "$sprag" "${options[@]}"
  [ -n "$part" ] || step 'Benchmark: handler call against plain Wasmtime' "${bench[@]}" run
}

# --- Packages ---

install_packaging_tools() {
  have dpkg-shlibdeps || apt dpkg-dev || die "dpkg-shlibdeps is missing: install dpkg-dev"
  have libdeflate-gzip || apt libdeflate-tools || die "libdeflate-gzip is missing: install libdeflate-tools"
}

run_package() {
  [ $# -eq 0 ] || [[ $# -eq 2 && $1 == --profile ]] || die "usage: ./x package [--profile NAME]"
  local profile=${2:-release}
  [ "$profile" = dev ] || sprag="$target/$profile/sprag"
  step 'Install compilers' install_compilers
  step 'Install packaging tools' install_packaging_tools
  step 'Compile sprag' cargo build --locked --profile "$profile" --package sprag --bin sprag
  rm -rf dist
  step 'Write packages to dist/' host/sprag/package/build "$sprag" dist
}

# --- Demo ---

in_shop() { "$sprag" "$@" --dir "$shop"; }

# wait_for SECONDS COMMAND...: polls until the command succeeds, the time is up or the host exits.
wait_for() {
  local limit=$1 started=$SECONDS reported=$SECONDS
  shift
  until "$@" >"$work/last-poll" 2>&1; do
    kill -0 "$host" 2>/dev/null || die_with_logs "the host exited"
    [ $((SECONDS - started)) -lt "$limit" ] || die_with_logs "timed out after $limit s"
    if [ $((SECONDS - reported)) -ge 10 ]; then
      reported=$SECONDS
      log "${dim}  still working ($((SECONDS - started)) s)${plain}"
    fi
    sleep 0.5
  done
}

die_with_logs() {
  log "${dim}Last result:${plain}"; tail -n 20 "$work/last-poll" >&2
  log "${dim}End of $host_log:${plain}"; tail -n 20 "$host_log" >&2
  die "$1"
}

# Compares a listing on stdin with the sample's expected results.
shop_report() { python3 "$shop/report" "$@"; }

ready() { in_shop handlers --json | shop_report ready; }

shop_events() {
  for endpoint in orders payments shipping; do in_shop events --endpoint "$endpoint" --limit 1000 --json; done
}

outcomes_are() { shop_events | shop_report outcomes "$1"; }

# Stops the host and returns its exit code. A host that does not stop in time is killed.
stop_host() {
  local status=0 guard
  kill -TERM "$host" 2>/dev/null || true
  (sleep 45; kill -KILL "$host") >/dev/null 2>&1 &
  guard=$!
  wait "$host" || status=$?
  kill "$guard" 2>/dev/null || true
  return "$status"
}

run_demo() {
  local exit_after='' keep=''
  for option in "$@"; do
    case $option in
      --exit) exit_after=yes ;;
      --keep) keep=yes ;;
      *) die "demo: unknown option: $option" ;;
    esac
  done

  step 'Install compilers' install_compilers
  step 'Compile sprag' cargo build --package sprag --bin sprag
  step 'Build the Rust, JavaScript and Python handlers' build_handlers "$shop/handlers" "$shop/src"

  [ -n "$keep" ] || rm -rf "$shop/.sprag"
  host_log="$work/demo.log"
  "$sprag" dev "$shop" >"$host_log" 2>&1 &
  host=$!
  trap 'kill -TERM "$host" 2>/dev/null || true' EXIT
  step 'Start the host and compile the handlers to native code' wait_for 600 ready
  step 'Send orders' in_shop send orders --lines "$shop/events.jsonl"
  step 'Process orders (one fails on purpose)' wait_for 240 outcomes_are before

  show_shop
  if [ -n "$exit_after" ]; then
    local poisoned status=0
    poisoned=$(shop_report poisoned)
    step 'Resubmit the failed order with a corrected body' \
      in_shop resubmit "$poisoned" --endpoint orders --body "@$shop/fixed-order.json" --reason 'discount removed'
    step 'Process the parked orders' wait_for 240 outcomes_are after
    log
    shop_events | shop_report table
    log "${bold}▶ Stop the host${plain}"
    stop_host || status=$?
    trap - EXIT
    [ "$status" -eq 0 ] || die "the host exited with code $status; see $host_log"
    show_times
    log
    log "${green}demo: as expected${plain}"
    return
  fi

  show_times
  next_steps
  log "The host runs until you press Ctrl-C. Its log is $host_log"
  trap 'stop_host; exit 0' INT TERM
  wait "$host"
}

heading() { log; log "${bold}$1${plain} ${dim}($2)${plain}"; }

show_shop() {
  heading 'Outcomes by endpoint' 'sprag events'
  shop_events | shop_report table
  heading 'Blocked sessions' 'sprag sessions --blocked'
  in_shop sessions --blocked
  heading 'Parked messages, in order' 'sprag parked'
  in_shop parked --limit 5
  heading 'Failures' 'sprag events --outcome failed,dead-lettered'
  in_shop events --outcome failed,dead-lettered
}

next_steps() {
  local poisoned
  poisoned=$(shop_report poisoned)
  cat >&2 <<TEXT

${bold}Fix the failed order${plain} in a second terminal:
  export SPRAG_TOOLS="$SPRAG_TOOLS" PATH="$target/debug:\$PATH"; cd "$PWD/$shop"
  sprag events show $poisoned                    # shows why the order failed
  \$EDITOR src/orders/src/lib.rs                  # in expected_total, subtract order.discount_cents
  sprag build src/orders --out handlers          # the running host reloads the handler
  sprag resubmit $poisoned --endpoint orders     # the customer's parked orders follow, in order
  sprag sessions --blocked                       # now empty
TEXT
}

# --- Commands ---

command=${1:-help}
[ $# -eq 0 ] || shift
case $command in
  demo) run_demo "$@" ;;
  setup | test | check | bench | soak | package | screenshots)
    trap 'show_times; [ -z "$background" ] || kill -- "-$background"' EXIT
    "run_$command" "$@"
    ;;
  help | -h | --help) usage ;;
  *) usage >&2; die "unknown command: $command" ;;
esac
