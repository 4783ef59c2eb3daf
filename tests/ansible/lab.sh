# shellcheck shell=bash
# The lab of docs/lab.md: three members and a target in containers. The test's own network namespace holds the
# bridges, and is both Ansible's control node and the VPN client. Sourced by `run`; works in the current directory.

MEMBERS=(m1 m2 m3)
declare -A NUMBER=([m1]=1 [m2]=2 [m3]=3 [web1]=11)
WAIT_S=180

fail() { echo "error: $*" >&2; exit 1; }

# on HOST COMMAND...
on() { ssh -n -F ssh_config "$@"; }

# eventually COMMAND...: repeats the command until it succeeds.
eventually() {
  local deadline=$((SECONDS + WAIT_S))
  until "$@" >eventually.log 2>&1; do
    ((SECONDS < deadline)) || fail "\`$*\` did not succeed within $WAIT_S s: $(cat eventually.log)"
    sleep 1
  done
}

# plug HOST INTERFACE BRIDGE [ADDRESS]
plug() {
  ip link add "$1-$2" up master "$3" type veth peer name "$2" netns "$1"
  ip netns exec "$1" ethtool -K "$2" tx off tso off gso off gro off >/dev/null
  tc -n "$1" qdisc replace dev "$2" root pfifo
  ip -n "$1" link set "$2" up
  [ -z "${4:-}" ] || ip -n "$1" address add "$4" dev "$2"
}

# boot ROOT HOST: the container's changes to ROOT stay in memory. It gets no apt source, as it has no route to Debian.
boot() {
  mkdir -p "$CGROUP/$2"
  echo "$BASHPID" >"$CGROUP/$2/cgroup.procs"
  SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 SYSTEMD_NSPAWN_LOCK=0 SYSTEMD_NSPAWN_API_VFS_WRITABLE=network \
    exec systemd-nspawn --quiet --boot --directory="$1" --volatile=overlay --register=no --keep-unit --machine="$2" \
    --network-namespace-path="/run/netns/$2" --capability=CAP_NET_ADMIN --link-journal=no --console=pipe \
    --bind-ro=/sys/module --bind-ro="$PWD/key.pub:/root/.ssh/authorized_keys" \
    --tmpfs=/etc/apt/sources.list.d "systemd.hostname=$2"
}

stop_lab() {
  local host
  for host in "${!NUMBER[@]}"; do on "$host" journalctl --no-pager >"$host.journal" 2>&1 || true; done
  echo 1 >"$CGROUP/cgroup.kill"
  eventually grep -x 'populated 0' "$CGROUP/cgroup.events"
  find "$CGROUP" -depth -type d -delete
}

start_network() {
  local bridge host
  mount -t tmpfs tmpfs /run
  [ -e /sys/fs/cgroup/cgroup.procs ] || mount -t cgroup2 cgroup2 /sys/fs/cgroup
  CGROUP=$(mktemp -d /sys/fs/cgroup/holdfast-ansible.XXXXXX)
  chmod 755 "$CGROUP"
  trap stop_lab EXIT
  trap 'exit 130' INT TERM HUP
  ip link set lo up
  for bridge in management outside inside; do ip link add "$bridge" up type bridge; done
  ip address add 10.99.0.20/24 dev management
  ssh-keygen -q -t ed25519 -N '' -f key
  printf '%s\n' "IdentityFile $PWD/key" "UserKnownHostsFile $PWD/known_hosts" 'StrictHostKeyChecking accept-new' \
    'LogLevel ERROR' 'ConnectTimeout 30' 'ControlMaster auto' 'ControlPath /run/ssh-%h' 'ControlPersist yes' >ssh_config
  for host in "${!NUMBER[@]}"; do
    printf 'Host %s\n  HostName 10.99.0.%s\n' "$host" "${NUMBER[$host]}" >>ssh_config
    ip netns add "$host"
    plug "$host" eth0 management "10.99.0.${NUMBER[$host]}/24"
    if [ "$host" = web1 ]; then
      plug "$host" eth1 inside 192.0.2.11/24
    else
      plug "$host" eth1 outside
      plug "$host" eth2 inside
    fi
  done
}

# start_lab ROOT
start_lab() {
  local host
  start_network
  for host in "${!NUMBER[@]}"; do
    boot "$1" "$host" >"$host.console" 2>&1 </dev/null &
    disown
  done
  for host in "${!NUMBER[@]}"; do eventually on "$host" true; done
}

# generate_cluster HOLDFAST: writes the directory `lab` and the inventory.
generate_cluster() {
  local host
  "$1" cluster new lab --member m1=10.99.0.1 --member m2=10.99.0.2 --member m3=10.99.0.3 \
    --common 198.51.100.100/24 --inside 192.0.2.100/24 --ports net_af_packet0,iface=eth1,net_af_packet1,iface=eth2 \
    --target web1=192.0.2.11 --connection road=10.77.0.0/16
  for host in "${MEMBERS[@]}"; do
    sed -i '/^\[cluster\]/a timing = "relaxed"' "lab/$host/holdfast.toml"
    printf '\n[targets]\nlisten = "10.99.0.%s:7001"\n' "${NUMBER[$host]}" >>"lab/$host/holdfast.toml"
  done
  "$1" target certificate web1 --dir lab/authority --cluster lab
  install -D -m 600 -t lab/targets/web1 lab/authority/{ca.pem,target-web1.*}
  cat >lab/targets/web1/target.toml <<EOF
[target]
name = "web1"
[cluster]
ca = "ca.pem"
certificate = "target-web1.pem"
key = "target-web1.key"
member = [
  { id = 1, address = "10.99.0.1:7001" },
  { id = 2, address = "10.99.0.2:7001" },
  { id = 3, address = "10.99.0.3:7001" },
]
[network]
interface = "eth1"
inside = "192.0.2.100"
service = ["198.51.100.100"]
protected = ["10.77.0.0/16"]
EOF
  cat >inventory <<EOF
[holdfast_members]
m[1:3]
[holdfast_targets]
web1
[all:vars]
ansible_user=root
ansible_python_interpreter=/usr/bin/python3
holdfast_cluster_dir=$PWD/lab
holdfast_repository=http://10.99.0.20:8000
holdfast_repository_key=$PWD/repository.gpg
holdfast_wait_s=$WAIT_S
EOF
}

# connect_client: strongSwan runs ESP in user space, so that the test does not depend on the kernel's ESP.
connect_client() {
  ip address add 198.51.100.7/24 dev outside
  ip address add 10.77.0.5/32 dev lo
  ethtool -K outside tx off >/dev/null
  export STRONGSWAN_CONF=$PWD/strongswan.conf
  cat >"$STRONGSWAN_CONF" <<EOF
charon-systemd {
  load = kernel-libipsec random nonce openssl kdf kernel-netlink socket-default vici
  plugins {
    kernel-netlink {
      fwmark = !0x42
    }
    socket-default {
      fwmark = 0x42
    }
    kernel-libipsec {
      allow_peer_ts = yes
    }
  }
}
EOF
  charon-systemd >charon.log 2>&1 &
  sed -i '/start_action/d' lab/peers/road/swanctl.conf
  eventually swanctl --load-all --file "$PWD/lab/peers/road/swanctl.conf"
  eventually swanctl --initiate --child lab --timeout 30
}

# serve_repository: serves an empty directory, and creates the key that `publish` signs with.
serve_repository() {
  export GNUPGHOME=/run/gnupg
  mkdir -m 700 "$GNUPGHOME" repository
  gpg --quiet --batch --passphrase '' --quick-generate-key 'Holdfast test' ed25519
  gpg --export >repository.gpg
  python3 -m http.server --bind 10.99.0.20 --directory repository 8000 >http.log 2>&1 &
  eventually bash -c ': </dev/tcp/10.99.0.20/8000'
}

# publish DIRECTORY: adds packages to the repository, which has the layout that scripts/release writes.
publish() (
  cd repository || exit
  codename=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)
  mkdir -p "pool/$codename" "dists/$codename/main/binary-amd64"
  cp "$1"/*.deb "pool/$codename"
  apt-ftparchive packages "pool/$codename" >"dists/$codename/main/binary-amd64/Packages"
  apt-ftparchive -o "APT::FTPArchive::Release::Codename=$codename" release "dists/$codename" >Release
  gpg --quiet --yes --output "dists/$codename/InRelease" --clearsign Release
)
