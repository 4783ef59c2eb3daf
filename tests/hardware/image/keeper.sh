#!/bin/sh
# Starts a member again whenever it ends, as systemd does, with the programs that are there by then.
# The first argument is the program it stands in for.
own=$(dirname "$0")
shift
while :; do
  setpriv --pdeathsig KILL -- "$own/release/usr/bin/holdfastd" "$@" &
  echo $! >"$own/pid"
  wait $!
  sleep 1
done
