# The tiers of the Rust tests, as nextest filters. A test's tier follows from where it is:
#
# - A test in a crate's `src` is a unit test, which `cargo test` runs.
# - An integration test belongs to the innermost module around it that is named after a tier, or else to `crates`.
#
# CONTRIBUTING.md says what belongs in each tier.
tier_modules='core|builds|services|variants|stress'

# in_module NAME: the tests with such a module in their path, at any depth.
in_module() { echo "(kind(test) & test(/(^|::)($1)::/))"; }

# in_tier NAME
in_tier() { echo "($(in_module "$1") - test(/(^|::)$1::(.*::)?($tier_modules)::/))"; }

# The explorer checks the crate `sprag-core`, and is as fundamental as its unit tests.
core_tests="($(in_tier core) + binary(explorer) - $(in_module "$tier_modules"))"
crate_tests="(kind(test) - $(in_module "$tier_modules") - binary(explorer))"
build_tests=$(in_tier builds)
service_tests=$(in_tier services)
variant_tests=$(in_tier variants)
stress_tests=$(in_tier stress)

# Cargo options. Every test program has `test = false`, so that `cargo test` leaves it out.
test_programs=(--test '*')
# The only programs with a module `core`.
core_programs=(--test explorer --test worker --test guests --test process)
# The other two packages have no unit tests in a library. They select the features of the workspace's build, without
# which Cargo would compile the core's dependencies again.
core_library=(--package sprag-core --package sprag --package sprag-features --lib)

# What `./x test FILTER` prepares when it matches one of these tests. `handlers` includes the `sprag` binary.
with_handlers='(binary(process) + binary(cli) + binary(guests))'
declare -A needed_by=(
  [postgresql]='rdeps(sprag-testkit)'
  [handlers]="$with_handlers + binary(runtime) + $(in_module simulation)"
  [released]="$(in_module compatibility) & test(python)"
  [example]="binary(embedded) & $(in_module crash)"
  [samples]="$with_handlers & ($build_tests + $service_tests + $variant_tests + $stress_tests)"
  [services]="$service_tests + $with_handlers & ($variant_tests + $stress_tests)"
)
