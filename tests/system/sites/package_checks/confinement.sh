# shellcheck shell=bash
# Tests what the services' users can and cannot do, beside a running member.
owns() { holdfast status | grep 'owned by member 1'; }
restart() { systemctl stop holdfastd; systemctl start --no-block holdfastd; eventually owns; }
all_belong_to() { [ "$(find "$2" -printf '%u\n' | sort -u)" = "$1" ]; }
config=/etc/holdfast/holdfast.toml data=/var/lib/holdfast units=/lib/systemd/system

/out/threads holdfastd holdfastd 1400
/out/threads holdfast-guardian holdfast-guardian 0
refused /out/threads holdfastd holdfastd 0
all_belong_to root /etc/holdfast
told "every thread of the daemon and the guardian has its own user, and no capability of the start"

holdfast config export exported.toml
eventually journalctl --quiet --identifier holdfast-audit _UID=0 --grep key_export
told "the unprivileged daemon's audit records have _UID=0"

# in_unit UNIT COMMAND: runs a shell command in place of the unit's program, with other directories of its own.
in_unit() {
  echo "$2" >/run/probe.sh
  sed -E '/^(Condition|Requires|Exec(StartPre|StopPost|Reload)|Restart|Watchdog|Type)/d
    s/^(Runtime|State)Directory=.*/\1Directory=probe/
    s|^ExecStart=.*|Type=oneshot\nExecStart=/bin/sh -e /run/probe.sh|' "$units/$1.service" >/run/systemd/system/probe.service
  systemctl daemon-reload
  systemctl start probe
}
install -m 600 -o nobody /etc/hostname /srv/foreign
written=({/etc/holdfast,/etc,/run,/run/lock,/dev/shm,/var/lib,/usr/local}/written)
attempts=("${written[@]/#/touch }" "head -c 0 "{/srv/foreign,/etc/holdfast/member-1.key} 'systemctl show -p Version' 'busctl list')
for attempt in "${attempts[@]}"; do sh -ec "$attempt" >/dev/null; done
rm "${written[@]}"
for unit in holdfastd holdfast-guardian holdfast-target; do
  in_unit $unit "set -x; cat /etc/passwd >/tmp/own; $(printf 'if %s; then exit 1; fi\n' "${attempts[@]}")"
done
refused in_unit holdfast-guardian "head -c 0 $data/seal.key"
refused in_unit holdfast-target "HOLDFAST_FILES=/run/holdfast-files.sock holdfast config check $config"
in_unit holdfastd "holdfast config check /srv/foreign 2>&1 | grep 'does not name this file'"
told "a program in one of the units cannot write elsewhere, read other users' files or reach systemd"

cp $config original.toml
install -d -m 700 /srv/keys/{archive,live}
ln -s ../archive/1 /srv/keys/live/psk
for version in 1 2; do echo "version $version of a key of no value" | install -m 600 /dev/stdin /srv/keys/archive/$version; done
printf '\n[[connection]]\nname = "new"\nremote_id = "new.example.org"\nremote_ts = ["10.88.0.0/16"]\npsk_file = "/srv/keys/live/psk"\n' >>$config
systemctl reload holdfastd
before=$(holdfast config show | grep -A 9 '"new"' | grep psk)
ln -sf ../archive/2 /srv/keys/live/psk
systemctl stop 'holdfast-files@*'
systemctl reload holdfastd
[ "$before" != "$(holdfast config show | grep -A 9 '"new"' | grep psk)" ]
restart
refused grep rejected <(holdfast status)
sed -i "s|/srv/keys/live/psk|$data/psk|" $config
ln -s /srv/keys/archive/1 $data/psk
holdfast config reload 2>&1 | grep 'symbolic link'
rm $data/psk
cp original.toml $config
systemctl reload holdfastd
told "a newly named key of root's is read through root's links, but not through the daemon's"

cp $data/configuration-own saved
printf '[dpdk]\ncpus = [1]\n' >>$data/configuration-own
echo '[[connection]]' >>$config
arguments=$(holdfast host kernel-arguments)
[[ $arguments != *isolcpus* ]]
cp saved $data/configuration-own
told "the daemon's copy of a faulty file adds no option for root's commands"

sed -i '/^data_dir/q' $config
restart
holdfast cluster renew lab/m1 2>&1 | grep 'does not name'
cp original.toml $config
told "a member starts from a truncated file, and root does not renew the files that only the daemon's copy names"

systemctl stop holdfastd
force() { holdfast cluster force-quorum --config $config --survivor 1 --i-know-the-others-are-dead; }
ln -sf /srv/keys/created $data/lock
ln -s /srv/keys $data/shard-1
ln /srv/keys/archive/1 $data/hard
refused force
refused holdfast store check $data
[ ! -e /srv/keys/created ]
[ ! -e /srv/keys/lock ]
install -d -o holdfastd /run/holdfast
ln -s /srv/keys "/run/holdfast/group-$(getent group holdfast | cut -d: -f3)"
refused holdfast host hand-over --user holdfastd
all_belong_to root /srv/keys
rm -r $data/{lock,shard-1,hard} /run/holdfast
force
all_belong_to holdfastd $data
chown root: $data/*
restart
told "root's commands follow no link in the daemon's directories, and the daemon gets the files that root left there"

# The units as the releases before that had them.
rm $units/holdfast-{files,journal}*
sed -i -E '/^(User|AmbientCapabilities|Environment=HOLDFAST_FILES)=/d; s/hand-over .*/hand-over/
  s/^CapabilityBoundingSet=.*/& CAP_DAC_OVERRIDE/' $units/holdfastd.service
printf '[Service]\nCapabilityBoundingSet=CAP_SYS_RAWIO CAP_SYS_ADMIN\n' |
  install -D -m 644 /dev/stdin /etc/systemd/system/holdfastd.service.d/cards.conf
systemctl daemon-reload
restart
[ "$(stat -c %U $data/incarnation)" = root ]
dpkg --install /out/old/holdfast_*.deb
grep CAP_DAC_OVERRIDE /etc/systemd/system/holdfastd.service.d/cards.conf
restart
all_belong_to holdfastd $data
/out/threads holdfastd holdfastd 1400
exports=$(journalctl --quiet --identifier holdfast-audit _UID=0 --grep key_export | wc -l)
holdfast config export exported-again.toml
has_new_export() { [ "$(journalctl --quiet --identifier holdfast-audit _UID=0 --grep key_export | wc -l)" -gt "$exports" ]; }
eventually has_new_export
rm /etc/systemd/system/holdfastd.service.d/cards.conf
systemctl daemon-reload
told "the member starts after a rollback to a unit that runs as root, and after the upgrade from it"

cp lab/authority/ca.pem /etc/holdfast-target
holdfast target certificate web1 --dir lab/authority
cp lab/authority/target-web1.{pem,key} /etc/holdfast-target
cat >/etc/holdfast-target/target.toml <<END
[target]
name = "web1"
[cluster]
ca = "ca.pem"
certificate = "target-web1.pem"
key = "target-web1.key"
member = [{ id = 1, address = "127.0.0.1:7001" }]
[network]
interface = "inside-peer"
inside = "192.0.2.100"
service = ["203.0.113.8"]
protected = ["10.77.0.0/16"]
[gue]
require = true
address = "192.0.2.11"
END
has_filter() { nft list ruleset | grep holdfast; }
systemctl start holdfast-target
eventually has_filter
/out/threads holdfast-target holdfast-target 1000
systemctl kill --kill-whom=main --signal=HUP holdfast-target
eventually journalctl --quiet --unit holdfast-target --grep 'reloaded the certificates'
systemctl kill --kill-whom=main --signal=STOP holdfast-target
was_restarted() { [ "$(systemctl show --property=NRestarts --value holdfast-target)" = 1 ]; }
eventually was_restarted
eventually has_filter
told "systemd restarts a hung agent"
systemctl stop holdfast-target
refused has_filter
told "the agent sets its host up and reloads its key with CAP_NET_ADMIN alone"
