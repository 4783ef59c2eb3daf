# shellcheck shell=bash
# Runs beside a member: breaks what `holdfast doctor` looks at, one after the
# other, and types each remedy as it is printed. What no container has is played: the kernel's side of cards, hugepages
# and processors, and the machine's restart.
file=/etc/holdfast/holdfast.toml
look() { holdfast doctor --config "$file" || [ $? = 3 ]; }

# mend CHECK: types its remedy and waits until it no longer finds what it found.
mend() {
  local found remedy
  found=$(look | grep -m 1 -E "^(fault|advice) +$1: ")
  remedy=$(look | grep -F -A 1 -- "$found" | sed -n '2s/^ *Fix: //p')
  bash -ec "$remedy"
  for _ in $(seq 100); do
    look | grep -qxF -- "$found" || { told "doctor: $found: $remedy"; return 0; }
    sleep 0.1
  done
  return 1
}

echo 'deb [trusted=yes] file:/out/repository ./' >/etc/apt/sources.list
rm -rf /etc/apt/sources.list.d/*
apt-get -q update
ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519
cp ~/.ssh/id_ed25519.pub ~/.ssh/authorized_keys
systemctl start ssh
ssh-keyscan 127.0.0.1 >~/.ssh/known_hosts

mend autostart
rm /etc/holdfast/member-1.pem
mend certificates
mend clock

# A machine with two cards of Intel's E810 family, four processors and two memory nodes.
cards=(0000:41:00.0 0000:41:00.1) sys=/run/machine
mkdir -p $sys/{pci/drivers/{ice,vfio-pci},hugepages/hugepages-2048kB,system/{cpu,node/node0,node/node1}}
for card in "${cards[@]}"; do
  own=$sys/pci/devices/$card
  mkdir -p "$own/iommu_group/devices"
  echo 0x020000 >"$own/class"; echo 0x8086 >"$own/vendor"; echo 0x159b >"$own/device"; echo 1 >"$own/numa_node"
  ln -s ../../drivers/ice "$own/driver"
done
echo 0 >$sys/hugepages/hugepages-2048kB/nr_hugepages
ln -s nr_hugepages $sys/hugepages/hugepages-2048kB/free_hugepages
echo 0-3 >$sys/system/cpu/online; echo >$sys/system/cpu/isolated
echo 0-1 >$sys/system/node/node0/cpulist; echo 2-3 >$sys/system/node/node1/cpulist
mkfifo $sys/pci/drivers_probe
# Addresses come without an end of line, and two may come at once.
while read -r -N "${#cards[0]}" card; do
  ln -sfn "../../drivers/$(cat "$sys/pci/devices/$card/driver_override")" "$sys/pci/devices/$card/driver"
done <>$sys/pci/drivers_probe &
kernel=$!
mount --bind $sys/pci /sys/bus/pci
mount --bind $sys/hugepages /sys/kernel/mm/hugepages
mount --bind $sys/system /sys/devices/system
played() { printf '#!/bin/sh\n%s\n' "$2" >"/usr/local/sbin/$1"; chmod 755 "/usr/local/sbin/$1"; }
played modprobe 'exit 0'
# shellcheck disable=SC2016 # The emulated program expands the variable.
played update-grub '. /etc/default/grub.d/holdfast.cfg; echo "$GRUB_CMDLINE_LINUX" >/run/machine/arguments'
played reboot 'sed "s/.*isolcpus=managed_irq,domain,\([0-9,]*\).*/\1/" /run/machine/arguments >/run/machine/system/cpu/isolated'

file=/etc/holdfast/cards.toml
sed "s/net_af_packet0,iface=outside/${cards[0]}/; s/net_af_packet1,iface=inside/${cards[1]}/" /etc/holdfast/holdfast.toml >$file
printf '\n[dpdk]\ncpus = [7]\n' >>$file
mend firmware
mend CPUs           # there is no such one
mend CPUs           # others use it
for card in "${cards[@]}"; do echo 0 >"$sys/pci/devices/$card/numa_node"; done
mend NUMA
mend hugepages      # takes the cards as well
for card in "${cards[@]}"; do ln -sfn ../../drivers/ice "$sys/pci/devices/$card/driver"; done
mend NICs
rm -r $sys/pci/devices/*/iommu_group
mend iommu
kill "$kernel"
umount /sys/bus/pci /sys/kernel/mm/hugepages /sys/devices/system
