#!/bin/sh
# fuzz-rustc.sh RUSTC ARGUMENT...: the compiler for scripts/fuzz, which instruments each crate only as far as is useful.
# Cargo does not notice a change of this file: remove target/fuzz/build afterwards.
case " $* " in
  *" --crate-name "*" --target "*) ;;
  *) exec "$@" ;; # Build scripts and macros.
esac
option=-Cllvm-args=-sanitizer-coverage
edges="-Cpasses=sancov-module $option-level=3 $option-inline-8bit-counters $option-pc-table"
guided="$edges $option-trace-compares"
case ${CARGO_PKG_NAME:-} in
  # Comparisons of ciphertext guide nowhere, and tracing them is slow.
  holdfast-crypto) flags="-Copt-level=1 $edges" ;;
  holdfast-maglev | toml) flags=-Copt-level=1 ;;
  holdfast-replica) flags=-Copt-level=0 ;;
  holdfast-ike | holdfast-ipsec | holdfast-packet) flags="-Copt-level=1 $guided -Cinstrument-coverage" ;;
  # Optimizing the other crates would double the build time. The simulator and the harnesses need counters too,
  # because the generic datapath is compiled there.
  holdfast*) flags="-Copt-level=0 $guided -Cinstrument-coverage" ;;
  asn1-rs | httparse | netgauze-* | prost | rustls-webpki | x509-parser) flags=$guided ;;
  *) flags= ;;
esac
# The check for use after return is slow, and concerns a fault that borrowing rules out.
# shellcheck disable=SC2086 # The flags are separate words.
exec "$@" -Zsanitizer=address -Cllvm-args=-asan-use-after-return=never $flags
