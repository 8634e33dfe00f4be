# The tiers of the Rust tests, as nextest filters. A test's tier follows from where it is:
#
# - A test in a crate's `src` is a unit test, which `cargo test` runs.
# - An integration test belongs to the innermost module around it that is named after a tier.
# - Without such a module, it belongs to `process` if it is in that test program, and otherwise to `crates`.
#
# CONTRIBUTING.md says what belongs in each tier.
tier_modules='core|builds|services|variants|stress'

# in_module NAME: the tests with such a module in their path, at any depth.
in_module() { echo "(kind(test) & test(/(^|::)($1)::/))"; }

# in_tier NAME
in_tier() { echo "($(in_module "$1") - test(/(^|::)$1::(.*::)?($tier_modules)::/))"; }

build_tests=$(in_tier builds)
service_tests=$(in_tier services)
variant_tests=$(in_tier variants)
stress_tests=$(in_tier stress)
# `./x test` compiles only these test programs. All of the explorer is core, because it checks the state machine.
core_programs=(--test explorer --test worker --test guests --test process)
core_tests="(
  (binary(worker) + binary(guests) + binary(process)) & $(in_tier core)
  + binary(explorer) - $(in_module "$tier_modules")
)"
other_tests="(kind(test) - $core_tests - $build_tests - $service_tests - $variant_tests - $stress_tests)"
process_tests="($other_tests & binary(process))"
crate_tests="($other_tests - binary(process))"

# Every test program has `test = false`, so that `cargo test` leaves it out.
test_programs=(--test '*')
# The core's unit tests. The other two packages have none in a library. They select the features of the workspace's
# build, without which Cargo would compile the core's dependencies again.
core_library=(--package sprag-core --package sprag --package sprag-features --lib)

# What `./x test FILTER` prepares when it matches one of these tests. `handlers` includes the `sprag` binary.
with_handlers='(binary(process) + binary(cli) + binary(guests))'
declare -A needed_by=(
  [postgresql]='rdeps(sprag-testkit)'
  [handlers]="$with_handlers + binary(runtime) + $(in_module simulation)"
  [example]="binary(embedded) & $(in_module crash)"
  [samples]="$with_handlers & ($build_tests + $service_tests + $variant_tests + $stress_tests)"
  [services]="$service_tests + $with_handlers & ($variant_tests + $stress_tests)"
)
