# What `.ci/run` keeps between runs: compiled dependencies, tools and interpreters, but nothing of Sprag's own crates.
#
# Directories of the checkout become links into the cache. Each entry is already keyed by its inputs: Cargo's by the
# toolchain, version, features and flags; packages by their lock files; interpreters and native code by their content.

# Entries are replaced, but not deleted, when their inputs change. Above this size the cache starts again.
cache_limit_gb=20
cached_tools=(
  tools pip bin conda collector dotnet lint azure browser clients deploy fuzz ingress kafka oidc
)
cache_links=()

# The inputs that no entry records.
tools_key() {
  { uname -m; python3 -c 'import sys; print(sys.executable, sys.version)'; node --version; } 2>&1 |
    cat - tests/scripts/install.sh | sha256sum | cut -c 1-16
}

# link_into_cache PATH DIRECTORY: a checkout keeps the build results that it has.
link_into_cache() {
  [[ -L $1 || ! -e $1 ]] || return 0
  mkdir -p "$2"
  ln -sfn "$2" "$1"
  cache_links+=("$1")
}

# open_cache DIRECTORY: waits until no other run uses it. The lock is held on descriptor 8.
open_cache() {
  local cache tools name
  mkdir -p "$1"
  cache=$(realpath "$1")
  exec 8>"$cache/lock"
  flock --nonblock 8 || { echo "Waiting for another run that uses $cache"; flock 8; }
  tools=$cache/sprag-tools-$(tools_key)
  for name in "$cache"/sprag-tools-*; do [ "$name" = "$tools" ] || rm -rf "$name"; done
  if [ "$(du -s --block-size=1G "$cache" | cut -f 1)" -gt "$cache_limit_gb" ]; then
    echo "The cache has grown past $cache_limit_gb GB and starts again"
    rm -rf "$cache/sprag-target" "$tools"
  fi
  echo "Cache: $cache ($(du -sh "$cache" | cut -f 1)); SPRAG_CI_CACHE=off runs without it"
  # Before a run rather than after it, because a run can be killed.
  rm -rf "$tools/tools/built" "$tools/kafka/target" "$cache/sprag-target/"{nextest,tmp}
  tests/scripts/remove-own-artifacts "$cache/sprag-target" "$tools"
  link_into_cache target "$cache/sprag-target"
  for name in "${cached_tools[@]}"; do link_into_cache ".work/$name" "$tools/$name"; done
}

close_cache() { rm -f "${cache_links[@]}"; }
