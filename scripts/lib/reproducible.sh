# shellcheck shell=bash
# Builds programs that do not depend on where they are built, and compares two builds. Sourced after common.sh, never run.

# use_reproducible_build: makes cargo in this shell build in $TARGET/reproducible. Panic messages and build IDs would
# otherwise depend on this machine's directories.
use_reproducible_build() {
  local map rust=() c=() IFS=$'\x1f'
  # The packages have no debug information, so none is generated.
  export CARGO_TARGET_DIR=$TARGET/reproducible CARGO_INCREMENTAL=0 CARGO_PROFILE_RELEASE_DEBUG=false
  # The last prefix that matches applies.
  for map in "$(pwd -P)=/holdfast" "${CARGO_HOME:-$HOME/.cargo}=/cargo" "$CARGO_TARGET_DIR=/target" \
    "$TARGET/dpdk=/dpdk" \
    "$(rustc --print sysroot)/lib/rustlib/src/rust=/rustc/$(rustc -vV | sed -n 's/^commit-hash: //p')"; do
    rust+=("--remap-path-prefix=$map")
    c+=("-ffile-prefix-map=$map")
  done
  export CARGO_ENCODED_RUSTFLAGS="${rust[*]}" CC_SHELL_ESCAPED_FLAGS=1
  unset IFS
  export CFLAGS=${c[*]@Q}
}

# forget_build_for_other_libraries: Cargo does not notice that apt has replaced DPDK's headers, and would keep bindings
# with the previous layouts.
forget_build_for_other_libraries() {
  local stamp=$CARGO_TARGET_DIR/libraries libraries
  libraries=$(host_system && dpkg-query --show libdpdk-dev)
  [ "$(cat "$stamp" 2>/dev/null)" != "$libraries" ] || return 0

  rm -rf "$CARGO_TARGET_DIR"
  mkdir -p "$CARGO_TARGET_DIR"
  echo "$libraries" >"$stamp"
}

# build_reproducibly DIRECTORY: builds the packages' programs, and puts them into the directory.
build_reproducibly() (
  use_reproducible_build
  forget_build_for_other_libraries
  build_told --release --bins --package holdfast --package holdfast-web
  rm -rf "$1"
  install -D -t "$1" "${PACKAGED_PROGRAMS[@]/#/$CARGO_TARGET_DIR/${CARGO_BUILD_TARGET:-}/release/}"
  [ -z "${STATIC_DPDK:-}" ] || cp -r "$STATIC_DPDK/static" "$1"
)

# compare_builds [PACKAGE-OPTION...]: packages HEAD here, and in a clone with another umask, time zone and locale.
compare_builds() {
  local work=$TARGET/comparison changes
  changes=$(uncommitted_changes)
  [ -z "$changes" ] || die "the second build is of the last commit: commit or remove your changes"
  rm -rf "$work"
  (umask 022 && TZ=UTC LC_ALL=C scripts/package --output "$work/first" "$@")
  (
    umask 077
    git -c advice.detachedHead=false clone --quiet . "$work/source"
    env -u CARGO_TARGET_DIR TZ=JST-9 LC_ALL=C.UTF-8 "$work/source/scripts/package" --output "$work/second" "$@"
  )

  diff --recursive "$work"/{first,second} || die "the builds differ; compare the packages in $work with diffoscope"
  say "both builds gave these packages"
  (cd "$work/first" && sha256sum -- *)
  rm -rf "$work"
}
