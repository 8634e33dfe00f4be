# Finds missing tools, lists them, and installs them without starting or enabling a service.

nextest=cargo-nextest@0.9.132
cargo_deny=cargo-deny@0.19.0

have() { command -v "$1" >/dev/null 2>&1; }

have_rust_target() { [ -d "$(rustc --print target-libdir --target "$1" 2>/dev/null)" ]; }

# Whether one of the two Rust toolchains that `sprag build` supports can compile for WebAssembly.
have_rust_for_wasm() {
  have_rust_target wasm32-unknown-unknown ||
    { [ -x /usr/bin/cargo ] && [ -e /usr/lib/rustlib/src/rust/library/std/Cargo.toml ] && have wasm-ld-19; }
}

# Without a NuGet source, only this SDK can build for .NET 8. conda-forge packages ASP.NET Core's runtime separately.
have_dotnet() {
  [[ $(tests/scripts/dotnet --version 2>/dev/null) == 8.* ]] &&
    [[ $(tests/scripts/dotnet --list-runtimes) == *'Microsoft.AspNetCore.App 8.'* ]]
}

# find_missing TOOL: adds to the lists of `install_tools`.
find_missing() {
  local wasm
  case $1 in
    rust)
      have cargo || die "Rust is missing: install it from https://rustup.rs"
      have cc || packages+=(gcc libc6-dev)
      [[ ${RUSTC_WORKSPACE_WRAPPER:-} != */clippy-wrapper ]] || find_missing clippy
      ;;
    rust-wasm)
      find_missing rust
      for wasm in wasm32-wasip2 wasm32-unknown-unknown; do have_rust_target "$wasm" || targets+=("$wasm"); done
      ;;
    compilers)
      find_missing rust-wasm
      have xz || packages+=(xz-utils)
      { have node && have npm; } || packages+=(nodejs npm)
      python3 -c 'import ensurepip, venv' 2>/dev/null || packages+=(python3 python3-venv)
      ;;
    # Tests and benchmarks start their own servers, on loopback.
    postgresql) have postgres || compgen -G '/usr/lib/postgresql/*/bin/postgres' >/dev/null || packages+=(postgresql) ;;
    rabbitmq)
      [ -x "${RABBITMQ_BIN:-/usr/lib/rabbitmq/bin}/rabbitmq-server" ] || packages+=(rabbitmq-server)
      /usr/bin/python3 -c 'import pika' 2>/dev/null || packages+=(python3-pika)
      ;;
    pgbouncer) have pgbouncer || [ -x /usr/sbin/pgbouncer ] || packages+=(pgbouncer) ;;
    libfaketime) compgen -G '/usr/lib/*/faketime/libfaketime.so.1' >/dev/null || packages+=(libfaketime) ;;
    apache) [ -x /usr/sbin/apache2 ] || packages+=(apache2-bin) ;;
    tinyproxy) have tinyproxy || packages+=(tinyproxy-bin) ;;
    nginx) have nginx || [ -x /usr/sbin/nginx ] || packages+=(nginx-light) ;;
    chromium)
      [ -n "${SPRAG_CHROMIUM:-}" ] || have chromium-headless-shell || have chromium || have chromium-browser ||
        have google-chrome || packages+=(chromium-headless-shell)
      ;;
    # For librdkafka, and for the azservicebus crate's HTTP client.
    libssl) { have pkg-config && pkg-config --exists openssl; } || packages+=(libssl-dev pkg-config) ;;
    # Debian 12's Go is too old for the Azure SDK.
    go) have go || programs+=(go) ;;
    java) { have javac && have mvn; } || packages+=(default-jdk-headless maven) ;;
    systemd-analyze) have systemd-analyze || packages+=(systemd) ;;
    util-linux) { have unshare && have flock; } || packages+=(util-linux) ;;
    packaging)
      have dpkg-shlibdeps || packages+=(dpkg-dev)
      have libdeflate-gzip || packages+=(libdeflate-tools)
      ;;
    clippy) { cargo clippy --version && rustfmt --version; } >/dev/null 2>&1 || components+=(clippy rustfmt) ;;
    aarch64-apple-darwin | aarch64-unknown-linux-gnu) have_rust_target "$1" || targets+=("$1") ;;
    arm-gcc)
      { have aarch64-linux-gnu-gcc && [ -e /usr/aarch64-linux-gnu/lib/libc.so ]; } ||
        packages+=(gcc-aarch64-linux-gnu libc6-dev-arm64-cross)
      ;;
    qemu) [ -x "$work/qemu/bin/qemu-execve-aarch64" ] || programs+=(qemu) ;;
    zig)
      python3 -c 'import ensurepip, venv' 2>/dev/null || packages+=(python3 python3-venv)
      [ -x "$work/zig/ziglang/zig" ] || programs+=(zig)
      ;;
    mdbook) have mdbook || programs+=(mdbook@0.5.2) ;;
    cargo-*) have "${1%@*}" || programs+=("$1") ;;
    collector) [ -n "${SPRAG_COLLECTOR:-}" ] || [ -x "$work/collector/rotel/rotel-agent" ] || programs+=(collector) ;;
    dotnet) have_dotnet || programs+=(dotnet) ;;
    *) have "$1" || packages+=("$1") ;;
  esac
}

# install_tools TOOL...: a tool is a name from `find_missing`, or a program whose Debian package has the same name.
install_tools() {
  local tool packages=() targets=() components=() programs=()
  for tool in $(printf '%s\n' "$@" | sort -u); do find_missing "$tool"; done
  [ -n "${packages[*]}${targets[*]}${components[*]}${programs[*]}" ] || return 0
  log "${bold}These tools are missing and will be installed${plain}"
  [ -z "${packages[*]}" ] || log "  with apt, leaving no service running or enabled: ${packages[*]}"
  [ -z "${targets[*]}${components[*]}" ] || log "  with rustup:$(printf ' %s' "${targets[@]}" "${components[@]}")"
  [ -z "${programs[*]}" ] || log "  into .work/: ${programs[*]}"
  step 'Install tools' install_missing
}

install_missing() {
  local name
  [ -z "${packages[*]}" ] || install_packages "${packages[@]}"
  [ -z "${components[*]}" ] || rustup component add "${components[@]}"
  [ -z "${targets[*]}" ] || install_rust_targets "${targets[@]}"
  for name in "${programs[@]}"; do
    case $name in
      collector) install_collector ;;
      dotnet) install_dotnet ;;
      go) install_go ;;
      qemu) install_qemu ;;
      zig) install_zig ;;
      *) install_cargo_tool "$name" ;;
    esac
  done
}

install_packages() {
  local as_root=()
  [ "$(id -u)" -eq 0 ] || as_root=(sudo -n)
  { have apt-get && "${as_root[@]}" true 2>/dev/null; } ||
    die "installing needs apt-get, and root or sudo without a password. Install these Debian packages, or your" \
      "distribution's equivalents, and run the command again: $*"
  "${as_root[@]}" tests/scripts/install-packages "$@" >&2
}

install_rust_targets() {
  { have rustup && timeout 300 rustup target add "$@" >&2; } || log "  rustup cannot add $*"
  ! have_rust_for_wasm || return 0
  # Debian's toolchain compiles the standard library from source.
  local fallback=(rustc-web cargo-web rust-web-src lld-19)
  log "  installing Debian's Rust toolchain with apt instead: ${fallback[*]}"
  install_packages "${fallback[@]}"
  have_rust_for_wasm || die "Rust cannot target WebAssembly: run 'rustup target add $*'"
}

# install_cargo_tool NAME@VERSION: conda-forge's build saves minutes of compilation.
install_cargo_tool() {
  if have micromamba; then
    micromamba create --quiet --yes --prefix "$work/conda" --override-channels --channel conda-forge "${1/@/=}" >&2 &&
      install -D -t "$work/bin" "$work/conda/bin/${1%@*}" && return
    log "  conda-forge's $1 is not available; compiling it"
  fi
  cargo install --locked --debug --root "$work" "$1"
}

# The cluster test needs RabbitMQ 4.2, which Debian does not have.
install_rabbitmq_4() {
  [ ! -x "$work/rabbitmq/lib/rabbitmq/sbin/rabbitmq-server" ] || return 0
  have micromamba || die "RabbitMQ 4.2 is installed from conda-forge: install micromamba and run the command again"
  log "  installing RabbitMQ 4.2 into .work/ with micromamba"
  micromamba create --quiet --yes --prefix "$work/rabbitmq" --override-channels --channel conda-forge \
    rabbitmq-server=4.2 >&2
}

# The newest PostgreSQL, which Debian does not have.
install_postgresql_18() {
  [ ! -x "$work/postgresql-18/bin/postgres" ] || return 0
  have micromamba || die "PostgreSQL 18 is installed from conda-forge: install micromamba and run the command again"
  log "  installing PostgreSQL 18 into .work/ with micromamba"
  micromamba create --quiet --yes --prefix "$work/postgresql-18" --override-channels --channel conda-forge \
    postgresql=18 >&2
}

install_go() {
  have micromamba || die "Go is installed from conda-forge: install micromamba, or Go 1.25, and run the command again"
  micromamba create --quiet --yes --prefix "$work/go" --override-channels --channel conda-forge 'go-nocgo>=1.25' >&2
  mkdir -p "$work/bin"
  ln -sf "$work/go/bin/go" "$work/bin/go"
}

# Debian 12's QEMU 7.2 keeps a record for each reserved page, and would need 60 GB for the instance pool.
install_qemu() {
  have micromamba || die "QEMU 10 is installed from conda-forge: install micromamba and run the command again"
  micromamba create --quiet --yes --prefix "$work/qemu" --override-channels --channel conda-forge \
    qemu-execve-aarch64=10 >&2
}

install_zig() {
  tests/scripts/make-venv "$work/zig/venv" --no-deps --upgrade --target "$work/zig" ziglang==0.17.1
}

install_dotnet() {
  have micromamba ||
    die "the .NET 8 SDK is installed from conda-forge: install micromamba, or the SDK itself, and run the command again"
  local action=create
  [ ! -d "$work/dotnet/conda-meta" ] || action=install
  micromamba "$action" --quiet --yes --prefix "$work/dotnet" --override-channels --channel conda-forge \
    dotnet-sdk=8.0 dotnet-aspnetcore=8.0 >&2
}

# An OpenTelemetry collector for tests/tests/otlp.rs. The wheel contains the executable.
install_collector() {
  rm -rf "$work/collector/"*
  tests/scripts/make-venv "$work/collector/venv" --no-deps --target "$work/collector" rotel==0.0.1a15 ||
    die "cannot install the OpenTelemetry collector: install rotel from PyPI and set SPRAG_COLLECTOR to its rotel-agent"
}
