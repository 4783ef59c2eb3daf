#!/bin/bash
# Runs in the appliance's system, in a container: tests the packet filter, DHCP and the privileges for each kind of port.
set -euxo pipefail
file=/etc/holdfast/holdfast.toml

# connects ADDRESS PORT [NAMESPACE]: by default, connects from a neighbor that is on all three networks.
connects() { nsenter --net="${3:-/run/netns/neighbor}" timeout 5 bash -c ": </dev/tcp/$1/$2"; }
is_filtered() { if connects "$@"; then false; else [ $? = 124 ]; fi; }
has_exception() { systemctl show --property=CapabilityBoundingSet holdfastd | grep -q cap_sys_admin; }
# has_settings INTERFACE TEXT
has_settings() { timeout 60 sh -c "until networkctl status --lines=0 $1 | grep '$2'; do sleep 0.2; done"; }
# listen PORT [NAMESPACE]
listen() {
  systemd-run --service-type=notify --property=NotifyAccess=all nsenter --net="${2:-/proc/1/ns/net}" python3 -c "
import os, signal, socket
server = socket.create_server(('', $1), family=socket.AF_INET6, dualstack_ipv6=True)
os.system('systemd-notify --ready')
signal.pause()"
}
# plug INTERFACE NUMBER
plug() {
  ip link add "$1" up type veth peer name "$1" netns neighbor
  printf '%s\n' "address add 10.99.$2.1/24 dev $1" "address add fd00:$2::1/64 dev $1 nodad" | ip -batch -
  printf '%s\n' "address add 10.99.$2.9/24 dev $1" "address add fd00:$2::9/64 dev $1 nodad" "link set $1 up" |
    nsenter --net=/run/netns/neighbor ip -batch -
}

holdfast cluster new /run/lab --member m1=10.99.0.1 --member m2=10.99.0.2 --member m3=10.99.0.3 \
  --common 10.99.1.100/24 --inside 10.99.2.100/24 --ports net_af_packet0,iface=eth1,net_af_packet1,iface=eth2 \
  --target web1=10.99.2.11 --connection road=10.77.0.0/16
cp /run/lab/m1/* /etc/holdfast/
sed -i '/^\[inside\]/a address = "10.99.2.1"\nkernel = "hfinside"' $file
printf '\n[targets]\nlisten = "10.99.2.1:7001"\n' >>$file
# systemd-networkd would remove the test's addresses.
systemctl stop systemd-networkd.{socket,service}
ip netns add neighbor
plug eth0 0
plug eth1 1
plug hfinside 2
listen 2222
listen 7001
listen 80 /run/netns/neighbor
for address in 10.99.{1,2}.1 fd00:2::1; do connects "$address" 2222; done

systemctl start holdfast-appliance
for address in 10.99.{1,2}.1 fd00:2::1; do is_filtered "$address" 2222; done
connects 10.99.0.1 2222
connects 10.99.2.1 7001
ip neighbor flush all
for address in 10.99.2.9 fd00:2::9; do connects "$address" 80 /proc/1/ns/net; done
nsenter --net=/run/netns/neighbor ip route add 10.99.0.1 via 10.99.2.1
is_filtered 10.99.0.1 2222
nsenter --net=/run/netns/neighbor ip route delete 10.99.0.1
echo "-- the data networks reach only the agent port, and health checks get their replies"

printf '%s\n' 'ip saddr 10.99.2.9 tcp dport 2222 accept' 'tcp dport 2222 drop' >/etc/holdfast/filter.nft
systemctl restart holdfast-appliance
echo misspelled >>/etc/holdfast/filter.nft
if systemctl restart holdfast-appliance; then false; fi
connects 10.99.2.1 2222
is_filtered 10.99.0.1 2222
rm /etc/holdfast/filter.nft
echo "-- the operator's rules open and close ports, and a mistake leaves them in force"

sed -i 's/10.99.0.1:7000/10.99.2.1:7000/' $file
systemctl restart holdfast-appliance
connects 10.99.2.1 2222
echo "-- a cluster address on a data network stays reachable"

systemctl start dbus systemd-networkd
has_settings eth0 zz-dhcp
has_settings eth1 zy-holdfast-ports
has_settings hfinside unmanaged
echo "-- only the management interface uses DHCP"

if has_exception; then false; fi
sed -i s/net_af_packet0,iface=eth1/net_af_xdp0,iface=eth0/ $file
systemctl restart holdfast-appliance
has_exception
has_settings eth0 zy-holdfast-ports
sed -i s/net_af_xdp/net_af_packet/ $file
systemctl restart holdfast-appliance
if has_exception; then false; fi
echo "-- the daemon has the additional privileges only while a port needs them"
