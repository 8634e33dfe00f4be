# `./x test FILTER...`: compiles only the targets that can have a matching test, and prepares what those tests need.

# list_tests ARGUMENT...: prints the binary and the name of each test that nextest would run.
list_tests() { cargo nextest list --message-format oneline "$@"; }

# find_builds ARGUMENT...: prints the Cargo options of each build. Only a leading name narrows them, because a name after
# an option can be its value.
find_builds() {
  local argument names=()
  if [[ $1 == -* ]]; then
    echo --workspace
    [[ " $* " =~ \ --(lib|bins?|tests?|all-targets)[\ =] ]] || echo "--workspace ${test_programs[*]}"
    return
  fi
  for argument; do [[ $argument == -* ]] || names+=("$argument"); done
  tests/scripts/find-targets "${names[@]}"
}

# find_needs MATCHES CARGO_OPTION...: prints the keys of `needed_by` that apply to a test in the file MATCHES.
find_needs() {
  local matches=$1 need tests
  shift
  for need in "${!needed_by[@]}"; do
    tests=$(list_tests "$@" --cargo-quiet --run-ignored all -E "${needed_by[$need]}")
    ! grep -qFxf "$matches" <<<"$tests" || echo "$need"
  done
}

# prepare_needs NEED...
prepare_needs() {
  local wanted=" $* " tools=()
  [[ $wanted != *' postgresql '* ]] || tools+=(postgresql util-linux)
  [[ $wanted != *' handlers '* ]] || read -ra tools <<<"${tools[*]} compilers ${tools_of[core]}"
  [[ $wanted != *' services '* ]] || read -ra tools <<<"${tools[*]} ${tools_of[services]}"
  install_tools "${tools[@]}"
  [[ $wanted != *' example '* ]] || step 'Compile the load example' cargo build --workspace --example load
  [[ $wanted == *' handlers '* ]] || return 0
  announce_compilers
  compile_sprag
  [[ $wanted != *' samples '* ]] || start_step 'Build the sample handlers' build_sample_handlers
  try_step 'Build the test handlers' build_test_handlers
  finish_steps
  exit_if_failed
}

list_tests_into() { list_tests "${@:2}" >"$1"; }

run_filtered_tests() {
  local builds build options matching=() needs=() found matches=$work/matching-tests.txt
  install_tools rust python3 "$nextest"
  builds=$(find_builds "$@")
  while read -ra options -u 3; do
    [ "${#options[@]}" -gt 0 ] || continue
    step "Compile the tests: ${options[*]}" list_tests_into "$matches" "${options[@]}" "$@"
    [ -s "$matches" ] || continue
    matching+=("${options[*]}")
    found=$(set -e; find_needs "$matches" "${options[@]}")
    read -ra needs <<<"${needs[*]} ${found//$'\n'/ }"
  done 3<<<"$builds"
  [ "${#matching[@]}" -gt 0 ] ||
    die "test: '$*' is not a part and matches no Rust test that would run. ./x help lists the parts, and" \
      "--run-ignored all includes ignored tests."
  prepare_needs "${needs[@]}"
  keep_temporary_files_in_memory
  for build in "${matching[@]}"; do
    read -ra options <<<"$build"
    try_step "Test: $build" cargo nextest run "${options[@]}" "$@"
  done
  exit_if_failed
}
