# `./x bench`: selects the benchmarks of docs/performance.md and prepares what they need.

run_bench() {
  local options=() part='' language=''
  while [ $# -gt 0 ]; do
    case $1 in
      # `cargo bench` runs in the package's directory.
      --json) [ $# -ge 2 ] || die "bench: --json needs a file"; options+=(--json "$(realpath -m "$2")"); shift ;;
      --only) [ $# -ge 2 ] || die "bench: --only needs a part"; part=$2; options+=("$1") ;;
      --language) [ $# -ge 2 ] || die "bench: --language needs a language"; language=$2; options+=("$1") ;;
      *) options+=("$1") ;;
    esac
    shift
  done
  if [[ -n $language && ! $part =~ ^(reload|restate|calls|job-queues|outgoing|shadow|workflows)$ ]]; then
    die "bench: --language needs --only with reload, restate, calls, job-queues, outgoing, shadow or workflows"
  fi
  if [ "$part" = clients ]; then
    install_tools libssl
    step 'Benchmark: Service Bus clients' cargo bench --profile dist "${optional_features[@]}" --bench clients \
      -- "${options[@]}"
    return
  fi
  sprag="$target/dist/sprag"
  local amqp='ready|send|batches|receive|crowd' inbox='coalescing|purge|hosts' languages='reload|restate|calls'
  local shapes='servicebus|backlog|recording|shadow|outgoing|job-queues|rabbitmq|scale-out|million|steady|refusals'
  shapes+='|large|flow|limits|maintenance|workflows|install'
  local bench=(cargo bench --profile dist --workspace --bench) tools=(compilers)
  [[ ! $part =~ ^(|inbox-cost|$inbox|$shapes)$ ]] || tools+=(postgresql)
  [[ ! $part =~ ^(|rabbitmq|steady)$ ]] || tools+=(rabbitmq)
  [[ ! $part =~ ^(|restate|calls|install)$ ]] || tools+=(wrk)
  install_tools "${tools[@]}"
  build_all --profile dist --bin rabbitmq-peer
  local -x SPRAG_INSTALLED="$target/release/sprag"
  [[ ! $part =~ ^(|install)$ ]] ||
    step 'Compile sprag as cargo install does' cargo build --locked --release --package sprag --bin sprag
  # The first benchmark creates the JSON file and the others add to it.
  [[ $part =~ ^($amqp|$inbox|$languages|$shapes)$ ]] || step 'Benchmark: host' "${bench[@]}" speed -- "${options[@]}"
  [[ ! $part =~ ^(|$amqp)$ ]] || step 'Benchmark: AMQP broker' "${bench[@]}" amqp -- "${options[@]}"
  [[ ! $part =~ ^(|$inbox)$ ]] || step 'Benchmark: PostgreSQL inbox' "${bench[@]}" inbox -- "${options[@]}"
  [[ ! $part =~ ^(|$languages)$ ]] || step 'Benchmark: languages' tests/benches/languages/run "$sprag" "${options[@]}"
  [[ ! $part =~ ^(|$shapes)$ ]] || step 'Benchmark: workload shapes' tests/benches/shapes/run "$sprag" "${options[@]}"
  [ -n "$part" ] || step 'Benchmark: handler call against plain Wasmtime' "${bench[@]}" run
}
