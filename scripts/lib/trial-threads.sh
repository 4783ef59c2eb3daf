#!/bin/sh
# trial-threads.sh UNIT USER HEXMASK: fails unless every thread of the unit's main process runs as the user, with exactly
# these capabilities. A member has 1400 (CAP_NET_ADMIN, CAP_NET_BIND_SERVICE), an agent 1000, and the others 0.
set -eu
pid=$(systemctl show --property=MainPID --value "$1")
uid=$(id -u "$2")
# Where a container limits locked memory, a daemon that was given CAP_IPC_LOCK keeps it.
optional=0x4000
if [ "$3" = 0 ] || grep -q '^Max locked memory *unlimited' "/proc/$pid/limits"; then optional=0; fi
# Before Linux 5.19, a member on a shared interface keeps CAP_BPF.
if [ "$3" = 1400 ] && ! printf '5.19\n%s\n' "$(uname -r)" | sort -C -V; then optional=$((optional | 1 << 39)); fi
threads=$(cat "/proc/$pid"/task/*/status 2>/dev/null || true)
[ -n "$threads" ] || { echo "$1 is not running" >&2; exit 1; }
echo "$threads" | tr '\t' ' ' | while read -r field value; do
  case $field in
  Name:) name=$value ;;
  Uid:) [ "$value" = "$uid $uid $uid $uid" ] ;;
  CapPrm: | CapEff:) [ $((0x$value | optional)) = $((0x$3 | optional)) ] ;;
  NoNewPrivs:) [ "$value" = 1 ] ;;
  esac || { echo "thread $name of $1 has $field $value" >&2; exit 1; }
done
