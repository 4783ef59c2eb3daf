#!/bin/sh
# `holdfast` at an ordinary member, which has no system to upgrade: it takes its programs out of the appliance's.
own=$(dirname "$0")
case "$1 $2" in
  "system upgrade")
    rm -rf "$own/next"
    unsquashfs -quiet -no-progress -dest "$own/next" "$4" usr/bin/holdfast usr/bin/holdfastd >&2 || exit
    rm -rf "$own/release"
    mv "$own/next" "$own/release"
    kill "$(cat "$own/pid")" && echo '{"version": 1}' ;;
  "system verify") exec "$own/release/usr/bin/holdfast" "$@" --keyring "$own/../../disks/keys" ;;
  "system status") echo '{"systems": [{"version": 1, "state": "kept"}]}' ;;
  *) exec "$own/release/usr/bin/holdfast" --socket "$own/socket" "$@" ;;
esac
