#!/bin/sh
# test_nic.sh FIRST SECOND [OPTION...]: checks that `holdfast host test-nic` passes on two connected NICs in the daemon's
# sandbox, and leaves the machine as it was. It runs in the emulated machine.
set -eu
cd /sys/bus/pci/devices

interface_of() { find "$1/" -path '*/net/*' -prune -printf '%f\n'; }

state() {
  for nic in "$@"; do
    readlink "$nic/driver"
    interface=/sys/class/net/$(interface_of "$nic")
    grep . "$nic/driver_override" "$interface/mtu" "$interface/flags" "$interface/address"
  done
  cat /proc/sys/vm/nr_hugepages
  find /sys/module /run /run/systemd/system -maxdepth 1 -name 'vfio*' -o -name irqbypass -o -name '*test-nic*'
  systemctl list-units --all --no-legend '*test-nic*'
}

ip link set "$(interface_of "$1")" mtu 1400 up
before=$(state "$1" "$2")

report=$(holdfast host test-nic "$@") || { echo "$report"; exit 1; }
echo "$report"
echo "$report" | grep -q 'sandbox: holdfastd.service$'

after=$(state "$1" "$2")
[ "$after" = "$before" ] || { printf 'before:\n%s\nafter:\n%s\n' "$before" "$after"; exit 1; }
