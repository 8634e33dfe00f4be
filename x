#!/usr/bin/env bash
# Builds, tests and packages Sprag. `./x help` lists the commands; tests/scripts implements them.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"

usage() {
  cat <<'TEXT'
./x demo                      Build the host, drop a handler into a running shop, make it fail, and replace it
      --exit                  then stop the host
      --keep                  keep the data of the previous run
      --all-languages         also add the shop's JavaScript and Python handlers
      --sprag PROGRAM         use an installed sprag instead of building the host
./x test                      Run the core tests: the state machine, handlers and workflows on both engines, compatibility
./x test extended             Run all other tests that are not long forms, which are these parts:
      builds                  `sprag new`, `sprag build`, `sprag dev` and the tutorial, with the real compilers
      unit                    `cargo test`, and the unit tests that need PostgreSQL
      crates                  storage, Service Bus, the worker, the runtime, and Python and C handlers
      process                 the real process: operators' commands, safe defaults, migrations and shared rows
      services                Rust tests with RabbitMQ, other servers, several hosts and the samples
      short-soak              one short part of the soak, chosen from the commit
      kafka                   a build with the `kafka` feature, against Apache Kafka and its Java client
      guests                  tests of the handler SDKs, the templates and the shop sample
      libraries               Drizzle and SQLAlchemy in handlers, compared with their real drivers
      demo                    the demo
      azure                   the Azure Service Bus SDKs against the embedded broker
      api                     the HTTP API under a fuzzer
      clients                 the TypeScript, Python and .NET clients, against a host that is killed
      receivers               the libraries for service handlers, their `once` under faults, and the billing sample
      browser                 the web console in Chromium
      oidc                    tokens from an OpenID Connect provider
      ingress                 incoming webhooks, signed by the providers' libraries
      deploy                  the systemd unit, the Kubernetes manifests, the wheel and the npm package
      site                    the links of the manual's site
      lint                    formatting, linters, type checks, and the licences and sources of dependencies
./x test ci                   Run unit, crates, site, lint and one group of the other parts, chosen from the commit
./x test PART...              Run only those parts; `rust` is `core builds unit crates process services`
./x test FILTER...            Run the Rust tests whose names match, of any tier; options go to cargo nextest
./x check                     The same as ./x test lint
./x soak                      Run the checks that are too long for CI, which are these parts:
TEXT
  list_soak_parts
  cat <<'TEXT'
./x soak PART... [FILTER...]  Run only those parts; a filter or option goes to cargo nextest
./x soak FILTER...            Run the matching long forms of Rust tests
./x soak --short NUMBER       Run the short part that a CI run has named
./x soak --list               List the parts
./x bench                     Run the benchmarks that the documents quote, and save the results in .work/bench.json
      --only PART             run one part instead; docs/internals/benchmarks.md lists them
      --language NAME         in that part, measure only rust, javascript or python
      --row NAME              in the part daily, measure only this row; can be repeated
      --quick                 run one short round
      --rounds N              alternate N times, in a part that runs the sprag binary (default: 5)
      --json FILE             save the results in this file
      --profile release       build as cargo install does (default profile: dist)
./x bench --write-docs FILE   Write the chart and the figures of the documents from the results of a complete run
./x package [--profile NAME]  Write the wheel, the npm package, the tarball, the .deb, the SDKs, the clients and their
                              references to dist/ (default profile: dist)
      --release               also check advisories and OpenSSL's support, and test the packages
./x docs                      Write the manual and the SDKs' references as a searchable site to target/site
./x screenshots               Regenerate docs/screenshots
./x setup                     Build sprag and the handlers that the tests use

Each command lists the tools that it lacks and installs them: Debian packages (as root or with sudo), Rust targets,
and the rest into .work/. It leaves no service running or enabled.
TEXT
}

# Downloaded tools, handler build output and logs. Safe to delete.
work="$PWD/.work"
mkdir -p "$work"
export PATH="$PATH:$work/bin"
export SPRAG_TOOLS="${SPRAG_TOOLS:-$work/tools}"
export SPRAG_GUEST_TARGET="${SPRAG_GUEST_TARGET:-$SPRAG_TOOLS/rust}"
target="${CARGO_TARGET_DIR:-$PWD/target}"
# Builds and tests share native code.
export SPRAG_CACHE="${SPRAG_CACHE:-$target/tests-compiled}"
sprag="$target/debug/sprag"

source tests/scripts/identity.sh
source tests/scripts/steps.sh
source tests/scripts/install.sh
source tests/scripts/build.sh
source tests/scripts/tiers.sh
source tests/scripts/test.sh
source tests/scripts/filter.sh
source tests/scripts/cross.sh
source tests/scripts/soak.sh
source tests/scripts/short-soak.sh
source tests/scripts/bench.sh
source tests/scripts/package.sh
source tests/scripts/demo.sh

subcommand=${1:-help}
[ $# -eq 0 ] || shift
case $subcommand in
  demo) run_demo "$@" ;;
  setup | test | check | bench | soak | package | docs | screenshots)
    trap 'stop_steps; show_times' EXIT
    "run_$subcommand" "$@"
    ;;
  help | -h | --help) usage ;;
  *) usage >&2; die "unknown command: $subcommand" ;;
esac
