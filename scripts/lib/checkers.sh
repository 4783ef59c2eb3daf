# shellcheck shell=bash
# The checks of memory safety and constant time, which need builds of their own. Sourced, never run.

# asan [FILTER...]: runs the tests of the ciphers and of dpdk-wrap under AddressSanitizer.
asan() {
  need_namespaces
  install_packages "${BUILD_PACKAGES[@]}" iproute2 procps python3-cryptography-vectors
  need_tools nextest
  take_hugepages 128
  # The stable toolchain has the sanitizer's runtime, but hides its option.
  export RUSTC_BOOTSTRAP=1 RUSTFLAGS="-Zsanitizer=address -Copt-level=1 --cfg=asan --check-cfg=cfg(asan,dpdk)"
  # DPDK's inline functions are compiled with our bindings.
  export CC=clang CFLAGS=-fsanitize=address
  # The leak checker cannot see the pointers that DPDK keeps in its own memory, and the EAL is never shut down.
  export ASAN_OPTIONS=detect_leaks=0
  # With a named target, build scripts and macros are not instrumented.
  step "AddressSanitizer" cargo nextest run --locked --no-fail-fast --target-dir "$TARGET/asan" \
    --target "$(rustc --print host-tuple)" -p holdfast-crypto -p holdfast-dpdk-wrap \
    --features holdfast-dpdk-wrap/testing --lib --test against_openssl --test sanitized_vdev "$@"
}

# under_valgrind: checks the cipher implementations whose instructions Valgrind can run.
under_valgrind() {
  local level
  install_packages gcc libc6-dev valgrind
  for level in aesni portable; do
    step "Valgrind: $level" cargo bench --locked -p holdfast-ipsec --bench constant_time --features valgrind \
      --config "target.'cfg(unix)'.runner='valgrind --quiet'" -- "$level"
  done
}

# timing [IMPLEMENTATION...]: looks for durations that depend on secrets.
timing() {
  local level
  install_packages gcc libc6-dev
  [ $# -gt 0 ] || set -- vaes512 vaes256 aesni portable
  for level; do
    step "timing: $level" cargo bench --locked -p holdfast-ipsec --bench constant_time -- "$level"
  done
}
