#!/usr/bin/env bash
# Usage: in-root.sh ROOT COMMAND...
#
# Runs a command in the system that is installed in the directory ROOT. The command shares this machine's kernel, network,
# /tmp and Rust toolchain, and sees this repository and the current directory at their usual paths. It keeps this process's
# ID. The mounts are private, so they end with the command however it ends.
set -euo pipefail
[ "$1" = --unshared ] || exec unshare --mount --propagation=private "$0" --unshared "$@"
root=$(readlink -f "$2")
shift 2
directory=$PWD
repository=$(readlink -f "$(dirname "$(readlink -f "$0")")/../..")
toolchain=$(dirname "$(command -v rustup || echo "$HOME/.cargo/bin/rustup")")

mount --bind "$root" "$root"
mount -t tmpfs -o mode=755 tmpfs "$root/run"
for path in /proc /sys /dev; do
  mount --rbind "$path" "$root$path"
done
# Members on one kernel take turns at reserving hugepages through a file in /run/lock.
for path in /run/lock /tmp "${TMPDIR:-}" "$repository" "$directory" "${CARGO_TARGET_DIR:-}" \
  "${CARGO_HOME:-$HOME/.cargo}" "${RUSTUP_HOME:-$HOME/.rustup}" "$toolchain"; do
  # The system's own programs must not be hidden by this machine's.
  case $path in / | /bin | /usr/bin) continue ;; esac
  if [ -d "$path" ] && [ ! "$path" -ef "$root$path" ]; then
    mkdir -p "$root$path"
    mount --rbind "$path" "$root$path"
  fi
done

# After a mere chroot, the kernel would refuse to create user namespaces.
cd "$root"
pivot_root . mnt
export PATH=$toolchain:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin
umount --lazy /mnt
cd "$directory"
exec "$@"
