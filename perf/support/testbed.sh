# shellcheck shell=bash
# Builds and runs the testbed's benchmark $BENCHMARK with the caller's arguments, after installing MORE_PACKAGES.
# Sourced, never run.

. perf/support/origin.sh
need_namespaces

program=${HOLDFAST_PROGRAMS:-$TARGET/release}/$BENCHMARK
bench=
# A benchmark that finishes removes its own namespaces. This removes those of killed ones.
trap '[ ! -x "$program" ] || "$program" --cleanup || true' EXIT
# The benchmark cleans up on these signals, and this script waits for it.
trap 'if [ -n "$bench" ]; then kill -TERM "$bench" 2>/dev/null || true; else exit 130; fi' INT TERM HUP

install_packages "${BUILD_PACKAGES[@]}" "${BED_PACKAGES[@]}" "${MORE_PACKAGES[@]}"
if [ -z "${HOLDFAST_PROGRAMS:-}" ]; then
  use_toolchain
  say "building (release)"
  # The product is built separately, so that it gets none of the features for tests.
  [[ " $* " == *" --programs "* ]] || cargo build --locked --release --bins -p holdfast
  cargo build --locked --release --bin "$BENCHMARK" -p holdfast-testbed
fi
[ -x "$program" ] || die "$program does not exist; build it, or unset HOLDFAST_PROGRAMS"

say "measuring"
options=()
for argument; do
  case $argument in
    --results) options+=(--output perf/results) ;;
    *) options+=("$argument") ;;
  esac
done
"$program" "${options[@]}" &
bench=$!
status=0
# A caught signal ends `wait` early, so wait again until the benchmark itself has ended.
while wait "$bench" || status=$?; kill -0 "$bench" 2>/dev/null; do status=0; done
add_origin "${0##*/}"
exit "$status"
