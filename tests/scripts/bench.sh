# `./x bench`: selects the benchmarks of docs/performance.md and prepares what they need.

bench_documents() {
  local environment="$work/bench-docs"
  cmp -s tests/benches/docs/requirements.txt "$environment/requirements.txt" || {
    tests/scripts/make-venv "$environment" -r tests/benches/docs/requirements.txt
    cp tests/benches/docs/requirements.txt "$environment"
  }
  "$environment/bin/python" tests/benches/docs/generate "$1"
}

# bench_with_cargo PROFILE TITLE NAME OPTION...: a benchmark that is written in Rust.
bench_with_cargo() {
  build_all --profile "$1"
  step "Benchmark: $2" cargo bench --profile "$1" --workspace --bench "$3" -- "${@:4}"
}

# Builds release 0.4.0. A shallow clone lacks its commit.
build_released_sprag() {
  mkdir -p "$1"
  git archive fa7de66d6464ecae88236c18857541a7adbec080 | tar -x -C "$1"
  (cd "$1" && RUSTC_WORKSPACE_WRAPPER='' cargo build --locked --release --bin sprag --target-dir target)
}

prepare_released_binary() {
  local source=$work/released/0.4.0
  if [ -z "${SPRAG_RELEASED_BINARY:-}" ]; then
    step 'Compile release 0.4.0' build_released_sprag "$source"
    export SPRAG_RELEASED_BINARY=$source/target/release/sprag
  fi
}

# bench_binary PROFILE PART OPTION...: benchmarks that run the binary, which is built as for the packages.
bench_binary() {
  local profile=$1 part=$2
  local kafka=()
  # The packages include the Kafka client, and `cargo install` does not.
  [ "$profile" != dist ] || kafka=(--features kafka-vendored)
  [ "$part" != kafka ] || kafka=(--package kafka-peer "${kafka_targets[@]}")
  announce_compilers
  step 'Compile sprag' cargo build --locked --profile "$profile" --package sprag --bin sprag "${kafka[@]}"
  # The other parts build their own handlers.
  case $part in
    invoke | servicebus | limits | maintenance | outgoing | rabbitmq | scale-out | million | steady | refusals | large)
      step 'Build the test handlers' build_test_handlers
      ;;
    aged) prepare_released_binary ;;
    workflows) step 'Build the workflow handlers' "$sprag" build guests/workflows --out guests/out ;;
  esac
  [[ ! $part =~ ^(rabbitmq|steady)$ ]] ||
    step 'Compile the RabbitMQ baseline' cargo build --locked --profile "$profile" --package rabbitmq-peer
  local -x SPRAG_INSTALLED="$target/release/sprag"
  [ "$part" != install ] ||
    step 'Compile sprag as cargo install does' cargo build --locked --release --package sprag --bin sprag
  step 'Benchmark' tests/benches/run "$sprag" "${@:3}"
}

# The documents quote a complete run, so it must measure a build that users get.
unset_build_overrides() {
  local name
  for name in $(compgen -e); do
    if [[ $name =~ ^(CARGO_PROFILE_(RELEASE|DIST)_.+|(CARGO_.+_)?RUSTFLAGS|CARGO_(BUILD_)?INCREMENTAL)$ ]]; then
      log "Ignoring $name, which would change the measured build"
      unset "$name"
    fi
  done
}

run_bench() {
  local options=() part='' language='' json='' profile=dist
  while [ $# -gt 0 ]; do
    [[ $# -ge 2 || ! $1 =~ ^--(json|only|language|profile|row|write-docs)$ ]] || die "bench: $1 needs a value"
    case $1 in
      # `cargo bench` runs in the package's directory.
      --json) json=$(realpath -m "$2"); shift ;;
      --only) part=$2; options+=("$1") ;;
      --language) language=$2; options+=("$1") ;;
      --profile) profile=$2; shift ;;
      --write-docs) step 'Write the figures' bench_documents "$2"; return ;;
      *) options+=("$1") ;;
    esac
    shift
  done
  [[ $profile =~ ^(dist|release)$ ]] || die "bench: --profile must be dist or release"
  local over_http='restate|calls|idle-calls|steps|postgres-calls|postgres-steps'
  local by_language="$over_http|idle-steps|job-queues|orm|scripts|outgoing|shadow|workflows"
  by_language+='|services|service-calls'
  [[ -z $language || $part =~ ^($by_language)$ ]] ||
    die "bench: --language needs --only with one of ${by_language//|/, }"
  [ -n "$part" ] || unset_build_overrides
  [ -n "$part$json" ] || json="$work/bench.json"
  [ -z "$json" ] || options+=(--json "$json")
  if [ "$part" = clients ]; then
    install_tools libssl
    step 'Benchmark: Service Bus clients' cargo bench --profile "$profile" "${optional_features[@]}" --bench clients \
      -- "${options[@]}"
    return
  fi

  sprag="$target/$profile/sprag"
  local host='end-to-end|latency|start|inbox-cost|big-inbox|memory' amqp='ready|send|batches|receive|crowd'
  local embedded_only="end-to-end|latency|start|big-inbox|memory|$amqp|wasmtime|invoke|restate|calls|idle-calls|steps"
  local tools=(compilers)
  [ "$profile" != dist ] || tools+=(make perl)
  [[ $part =~ ^($embedded_only|backlog|scripts|requests|waiting-runs|wide|daily)$ ]] || tools+=(postgresql)
  [[ ! $part =~ ^(rabbitmq|steady)$ ]] || tools+=(rabbitmq)
  [ "$part" != kafka ] || tools+=(java libssl make util-linux)
  [[ ! $part =~ ^(|$over_http|requests|postgres-requests|keyed-sends|install|aged|baseline)$ ]] || tools+=(wrk)
  install_tools "${tools[@]}"
  if [[ $part =~ ^($host)$ ]]; then
    bench_with_cargo "$profile" host speed "${options[@]}"
  elif [[ $part =~ ^($amqp)$ ]]; then
    bench_with_cargo "$profile" 'AMQP broker' amqp "${options[@]}"
  elif [[ $part =~ ^(coalescing|purge|hosts)$ ]]; then
    bench_with_cargo "$profile" 'PostgreSQL inbox' inbox "${options[@]}"
  elif [ "$part" = wasmtime ]; then
    bench_with_cargo "$profile" 'handler call against plain Wasmtime' run
  else
    bench_binary "$profile" "$part" "${options[@]}"
  fi
  [ -n "$part" ] || log "To put these figures into the documents, run: ./x bench --write-docs $json"
}
