#!/bin/sh
# rustc RUSTC ARGUMENT...: the compiler with clippy's lints, as RUSTC_WORKSPACE_WRAPPER calls it.
#
# Unit tests of these crates run for seconds and were compiled for minutes: they are not optimised. What other
# crates use of them is, since that is another build of the same files.
case " $* " in
  *" --crate-name holdfast_cluster "*" --test "* | *" --crate-name holdfast_datapath "*" --test "* | \
  *" --crate-name holdfast_ike "*" --test "* | *" --crate-name holdfast_ipsec "*" --test "* | \
  *" --crate-name holdfast_bgp "*" --test "* | *" --crate-name holdfast_eap "*" --test "* | \
  *" --crate-name holdfast_netdev "*" --test "* | *" --crate-name holdfast_pki "*" --test "* | \
  *" --crate-name holdfast_packet "*" --test "*) set -- "$@" -C opt-level=0 ;;
  *" --crate-name holdfast_sim "*" --test "* | \
  *" crates/sim/tests/"* | *" --crate-name graph "* | *" --crate-name peers "*) set -- "$@" -C opt-level=0 ;;
  *" --crate-name holdfast_member "*" --test "* | *" --crate-name holdfast_replica "*" --test "*) set -- "$@" -C opt-level=1 ;;
  # The worker is generic, so this program compiles the code that it polls a million times.
  *" --crate-name allocations "*) set -- "$@" -C opt-level=1 ;;
esac
# Calls between the codegen units of a crate are not inlined, which slows the simulator down. Only an incremental build
# gains from having several.
case " $* " in
  *" incremental="* | *" --test "*) ;;
  *" opt-level=2 "*) set -- "$@" -C codegen-units=1 ;;
esac
exec "$HOLDFAST_CLIPPY" "$@"
