# The soak's parts for macOS and Arm. docs/reference/support.md states what they show.

macos_target=aarch64-apple-darwin
arm_target=aarch64-unknown-linux-gnu

# check_macos [CARGO ARGUMENT...]: compiles the C parts and type-checks the Rust. Linking would need Apple's SDK.
check_macos() {
  local zig="$work/zig/ziglang/zig"
  ZIG="$zig" ZIG_GLOBAL_CACHE_DIR="$work/zig/cache" ZIG_LOCAL_CACHE_DIR="$work/zig/cache" \
    CC_aarch64_apple_darwin="$PWD/tests/scripts/macos-cc" AR_aarch64_apple_darwin="$zig ar" \
    MACOSX_DEPLOYMENT_TARGET=11.0 CARGO_INCREMENTAL=0 \
    cargo check --locked --target "$macos_target" --target-dir "$work/macos" --package sprag --bin sprag "$@"
}

soak_macos() {
  install_tools zig "$macos_target"
  check_macos "$@"
}

# build_for_arm CARGO ARGUMENT...: the dev profile, with fewer optimised crates. Cranelift stays optimised, because
# compiling the JavaScript engine under QEMU takes minutes even so.
build_for_arm() {
  local crate unoptimised=()
  for crate in cranelift-assembler-x64 libsqlite3-sys parking_lot rusqlite serde_json tokio wasmtime; do
    unoptimised+=(--config "profile.dev.package.$crate.opt-level=0")
  done
  CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc CARGO_INCREMENTAL=0 \
    cargo build --locked --target "$arm_target" --target-dir "$work/arm" "${unoptimised[@]}" "$@"
}

soak_arm_build() {
  install_tools arm-gcc "$arm_target"
  build_for_arm --package sprag --bin sprag
}

# emulate NAME: writes $work/arm/NAME, which runs the Arm program of that name under QEMU with the same process id.
emulate() {
  local command=("$work/qemu/bin/qemu-execve-aarch64" -cpu neoverse-n1 -L /usr/aarch64-linux-gnu)
  command+=("$work/arm/$arm_target/debug/$1")
  printf '#!/usr/bin/env bash\nexec %s"$@"\n' "$(printf '%q ' "${command[@]}")" >"$work/arm/$1"
  chmod +x "$work/arm/$1"
}

# The native process tests drive the emulated host.
soak_arm() {
  soak_arm_build
  install_tools qemu
  prepare_needs handlers
  emulate sprag
  local -x SPRAG_BINARY="$work/arm/sprag" SPRAG_CACHE="$work/arm/compiled"
  # A test would not wait this long for its host.
  "$SPRAG_BINARY" invoke guests/out/conformance-javascript.wasm --config guests/conformance/invoke.toml \
    --type Conformance --body '{}'
  local repair='test(/::walk::a_failing_event_blocks/)'
  nextest soak --test process --test-threads 1 -E "test(/::platforms::|^retried_sends::on_the_embedded/) + $repair"
  # Some Arm kernels have 39-bit addresses, which is too few for the instance pool.
  QEMU_RESERVED_VA=512G nextest soak --test process -E "$repair"
}
