# `./x package` and `./x docs`, and their tests.

references="$target/references"
site="$target/site"

run_package() {
  case $#:${1:-} in
    0:) build_packages dist ;;
    2:--profile) build_packages "$2" ;;
    1:--release) build_release ;;
    *) die "usage: ./x package [--profile NAME | --release]" ;;
  esac
}

# The advisories need the internet, and both checks of dependencies can start to fail on any day, so CI omits them.
build_release() {
  local changes
  changes=$(git status --porcelain)
  [ -z "$changes" ] || die "a release is built from a commit: commit or remove your changes"
  install_tools compilers "$cargo_deny"
  try_step 'Check that OpenSSL is supported' python3 -B host/sprag/package/check_openssl.py
  try_step 'Check security advisories' cargo deny --locked check advisories
  exit_if_failed
  build_packages dist
  step 'Install and run each package' tests/deploy/install
  # CI tests Kafka with the system's OpenSSL, not with the one in the packages.
  prepare kafka
  step 'Test the packaged executable with Kafka' \
    env SPRAG_TOOLS="$work/kafka" tests/kafka/run "$target/dist/sprag" "$sprag"
}

build_packages() {
  local profile=$1 directory
  # Cargo's built-in profiles share two directories.
  case $profile in
    dev | test) directory=debug ;;
    bench) directory=release ;;
    *) directory=$profile ;;
  esac
  install_tools compilers packaging dotnet make perl
  build_references
  step 'Compile sprag' cargo build --locked --profile "$profile" --package sprag --bin sprag --features kafka-vendored
  rm -rf dist
  step 'Write packages to dist/' host/sprag/package/build "$target/$directory/sprag" dist "$references"
}

run_docs() {
  [ $# -eq 0 ] || die "usage: ./x docs"
  install_tools mdbook
  build_references
  step 'Write the site' write_site "$site" --references "$references"
  log "Open $site/index.html"
}

# write_site DIRECTORY [OPTION...]: fails on a broken link or anchor, and on a page that docs/README.md omits.
write_site() { host/sprag/package/site/build "$@" && host/sprag/package/site/check "$1"; }

# Omits the SDK references, which take minutes. The caller installs mdbook.
test_site() { write_site "$work/site"; }

build_references() {
  install_tools compilers
  install_doxygen
  step 'Write the SDK references' write_references
}

install_doxygen() {
  local version=1.18.0
  if ! have micromamba; then
    install_tools doxygen
  elif [[ $("$work/doxygen/bin/doxygen" --version 2>/dev/null) != "$version"* ]]; then
    log "  installing Doxygen $version into .work/ with micromamba"
    micromamba create --quiet --yes --prefix "$work/doxygen" --override-channels --channel conda-forge \
      "doxygen=$version" >&2
  fi
}

write_references() {
  PATH="$work/doxygen/bin:$PATH" SPRAG_TOOLS="$work/references" host/sprag/package/references/build "$references"
}

test_packages() {
  python3 -B -m unittest discover --start-directory tests/deploy
  tests/deploy/packages "$sprag"
}

# soak_packages [EXECUTABLE | DIRECTORY]: packs the debug build unless it is given an executable or packages.
soak_packages() {
  install_tools compilers
  [ $# -gt 0 ] || compile_sprag
  step 'Run the demo from the wheel and the npm package' tests/deploy/packages --demo "${1:-$sprag}"
}

soak_references() {
  build_references
  step 'Check the SDK references' tests/deploy/references "$references"
}
