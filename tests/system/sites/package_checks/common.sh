# shellcheck shell=bash
# The start of every check in this directory. packages.py runs the checks in its container.
set -eux
trap 'journalctl --sync; journalctl --no-pager --lines=50' ERR
cd /root
told() { set +x; echo "-- $*"; set -x; }
pid_of() { systemctl show --property=MainPID --value "$@"; }
refused() { if "$@"; then return 1; fi; }
eventually() {
  for _ in $(seq 100); do "$@" && return; sleep 0.2; done
  return 1
}
