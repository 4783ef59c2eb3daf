# shellcheck shell=bash
# Tests the systemd units of a member with two shards.
owns() { holdfast status --shard "$1" | grep 'owned by member 1'; }
has_setting() { holdfast config show --shard "$1" | grep -F "$2"; }
guardian_logged() { journalctl --quiet --unit holdfast-guardian@1 --grep "$1"; }

rm -r /etc/holdfast /var/lib/holdfast
dpkg --install /out/old/holdfast_*.deb
# DPDK derives a fanout group from the process ID XOR the interface index. Distant indexes keep the groups distinct.
index=0
for port in out0 in0 out1 in1; do
  ip link add "$port" index $((index += 8192)) up type veth peer name "$port-peer"
  ip link set "$port-peer" up
done
holdfast cluster new sharded --shards 2 --member m1=127.0.0.1 --common 198.51.100.100/24 --inside 192.0.2.100/24 \
  --ports net_af_packet0,iface=out0,net_af_packet1,iface=in0 \
  --shard-ports net_af_packet0,iface=out1,net_af_packet1,iface=in1 \
  --target web1=192.0.2.11 --connection road=10.77.0.0/16
cp -r sharded/m1/. /etc/holdfast
sed -i '/^\[cluster\]/a timing = "relaxed"' /etc/holdfast/holdfast.toml
echo WITHOUT_CLONE_DETECTION=report >/etc/default/holdfast-guardian
printf '#!/bin/sh\nprintenv HOLDFAST_SOCKET >>/run/hook-sockets\n' >hook
install -D -m 755 hook /etc/holdfast/hooks.d/socket
systemctl enable --now --no-block holdfastd holdfastd@1 holdfast-hooks@1
for shard in 0 1; do eventually owns $shard; done
eventually grep -qx /run/holdfast-shard-1/holdfast.sock /run/hook-sockets
eventually guardian_logged 'monitoring a new holdfastd'
/out/threads holdfastd@1 holdfastd 1400
told "shard 1 runs with its own guardian and hook service"

sed -i 's|10.77.0.0/16|10.78.0.0/16|' /etc/holdfast/holdfast.toml
systemctl reload holdfastd@1
for shard in 0 1; do eventually has_setting $shard 10.78.0.0/16; done
told "a reload of one shard's unit reaches all shards"

before=$(pid_of holdfastd holdfast-guardian@1)
systemctl kill -s KILL holdfastd@1
eventually guardian_logged 'holdfastd has exited'
eventually owns 1
[ "$before" = "$(pid_of holdfastd holdfast-guardian@1)" ]
eventually owns 0
systemctl stop holdfastd
eventually owns 1
systemctl start holdfastd
told "killing or stopping one shard leaves the other shard running"

before=$(pid_of holdfastd holdfastd@1)
dpkg --install /out/new/holdfast_*.deb
[ "$before" = "$(pid_of holdfastd holdfastd@1)" ]
dpkg --purge holdfast
[ "$(pgrep --count '^holdfast')" = 0 ]
[ -z "$(find /etc/systemd/system -name 'holdfast*@*.service')" ]
[ -d /var/lib/holdfast/shard-1 ]
told "an upgrade restarts no shard, and a purge stops and disables all shards"
