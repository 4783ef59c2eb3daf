# shellcheck shell=bash
# Machines and links in network namespaces, for the benchmarks on ordinary interfaces. Sourced, never run.
# Each machine has a directory in /dev/shm, which must be the working directory.

WAIT_S=30

# on MACHINE COMMAND...: each machine has its own network and /run.
on() {
  # shellcheck disable=SC2016 # The inner shell expands its arguments.
  ip netns exec "$1" sh -c 'mount --bind "/dev/shm/$0" /run && cd /run && exec "$@"' "$@"
}

spawn() { on "$@" >>"$1/log" 2>&1 </dev/null & }

eventually() {
  local deadline=$((SECONDS + WAIT_S))
  until "$@" >log 2>&1; do
    ((SECONDS < deadline)) || die "\`$*\` did not succeed: $(tail -n 20 log gateway*/log)"
    sleep 0.1
  done
}

# address MACHINE INTERFACE ADDRESS
address() { ip -n "$1" address add "$3/24" dev "$2" && ip -n "$1" link set "$2" up; }

# receive_apart MACHINE INTERFACE: otherwise veth would run the receiver's work in the sender's system call.
receive_apart() {
  on "$1" ethtool --offload "$2" gro on >log
  ip -n "$1" link set "$2" up
  on "$1" sh -c "echo 1 >/sys/class/net/$2/threaded"
}

# connect PORT GATEWAY: the gateway receives single packets, and can merge them as it would behind a NIC.
connect() {
  ip -n wire link add "$1" up type veth peer name eth0 netns "$2"
  on wire ethtool --offload "$1" tso off tx-udp-segmentation off tx-gso-list off >log
  receive_apart "$2" eth0
  # Without this option, veth passes the frames of a sender with offloads around the thread.
  on wire ethtool --offload "$1" rx-udp-gro-forwarding on >log
  receive_apart wire "$1"
}

# summarize LABEL FORMAT UNIT VALUES
summarize() {
  printf %s "$4" | sort -n | awk -v name="$1" -v format="%-20s $2 $3 ($2 to $2)\n" '
    { value[NR] = $1 }
    END { if (NR) printf format, name, value[int((NR + 1) / 2)], value[1], value[NR] }'
}
