# Builds the host, and the handlers that tests and benchmarks run.

# The size of the target directory after `compile_sprag`.
host_disk='2 GB'

# The optional features change the features of shared dependencies, so they get their own target directory.
optional_features=(--target-dir "$work/azservicebus" -p sprag-servicebus --features 'azservicebus,azure-identity')

# Lets rustc's allocator, jemalloc, use huge pages, which saves a few percent of a build. The variable is not exported,
# because it would also configure the benchmarks' peers.
with_huge_pages() {
  if [ -d /sys/kernel/mm/transparent_hugepage ]; then
    MALLOC_CONF=${MALLOC_CONF-thp:always,metadata_thp:always} "$@"
  else
    "$@"
  fi
}

# Cargo derives the features of dependencies from the selected packages and targets. `--workspace` with an example
# selects the same features as the tests, so the demo and the tests share one build.
compile_sprag() { step 'Compile sprag' with_huge_pages cargo build --workspace --bin sprag --example features "$@"; }

# What needs librdkafka.
kafka_targets=(--bin kafka-peer --features 'sprag/kafka,kafka-peer/kafka')
sprag_with_kafka="$work/kafka/target/debug/sprag"

# Shares the intermediate files of the other builds, but leaves their `sprag` in place for the tests that are running.
# The flags replace librdkafka's -O2 -g, which take much longer to compile.
compile_sprag_with_kafka() {
  CARGO_BUILD_BUILD_DIR=$target GNUMAKEFLAGS='CPPFLAGS=-fPIC\ -I.' \
    cargo build --workspace --bin sprag --example features "${kafka_targets[@]}" --target-dir "$work/kafka/target"
}

announce_compilers() {
  [ -d "$SPRAG_TOOLS" ] || log "Building handlers downloads compilers from npm and PyPI into $SPRAG_TOOLS (up to 2 GB)."
}

# Loading a JavaScript handler compiles its engine to native code. That is done here, so that no test has to do it.
# Building a Python handler has the same effect.
build_core_handlers() {
  guests/test/build
  "$sprag" build guests/conformance/{rust,javascript} --out guests/out
  "$sprag" build guests/workflows/{rust,javascript,javascript-requests} --out guests/out
  "$sprag" build tests/compatibility/checkout/rust --out guests/out
  "$sprag" invoke guests/out/conformance-javascript.wasm --config guests/conformance/invoke.toml \
    --type Conformance --body '{}'
}

build_test_handlers() {
  build_core_handlers
  "$sprag" build guests/conformance --out guests/out
}

build_sample() { "$sprag" build "$1/src" --out "$1/handlers"; }

build_sample_handlers() {
  local sample
  for sample in samples/*; do
    case $sample in
      # Only the soak runs these.
      samples/kafka | samples/refund) ;;
      *) build_sample "$sample" ;;
    esac
  done
  "$sprag" build guests/workflows --out guests/out
  "$sprag" build tests/compatibility/checkout --out guests/out
  "$sprag" build tests/bank --out guests/out
}

build_all() {
  announce_compilers
  compile_sprag "$@"
  step 'Build the test handlers' build_test_handlers
  step 'Build the sample handlers' build_sample_handlers
}

run_setup() {
  install_tools compilers
  build_all
}
