# shellcheck shell=bash
# Checks what the scripts need from this machine, and explains how to provide it. Sourced by common.sh, never run.

# An ordinary user's PATH lacks these directories, although tests that need no root use programs in them.
PATH=$PATH:/usr/sbin:/sbin

is_root() { [ "$(id -u)" = 0 ]; }
is_debian() { grep -qsx ID=debian /etc/os-release; }
has_apt() { command -v apt-get >/dev/null; }

# namespace_problem: prints why the test network cannot be created and how to fix that, or nothing if it can be created.
namespace_problem() {
  local error fix
  if ! is_root; then
    echo "network namespaces need root: run sudo $0"
  # `ip netns` also needs a mount namespace.
  elif ! error=$(LC_ALL=C unshare --net --mount true 2>&1); then
    case $error in
      *'not found'*) fix="install util-linux" ;;
      *'Invalid argument'* | *'not implemented'*) fix="boot a kernel with CONFIG_NET_NS=y, such as Debian's" ;;
      *'No space left'*) fix="raise the sysctls user.max_net_namespaces and user.max_mnt_namespaces" ;;
      *) fix="start this container with --privileged, or use a virtual machine" ;;
    esac
    echo "network namespaces cannot be created ($error): $fix"
  fi
}

need_namespaces() {
  local problem
  problem=$(namespace_problem)
  [ -z "$problem" ] || die "$problem"
}

# need_writable_target: an earlier run with sudo leaves files that an ordinary user cannot replace.
need_writable_target() {
  if ! mkdir -p "$TARGET" 2>/dev/null || [ -n "$(find "$TARGET" -maxdepth 2 -type d ! -writable -print -quit)" ]; then
    die "$TARGET is not writable: set CARGO_TARGET_DIR to another directory, or run sudo $0"
  fi
}

# is_installed PACKAGE: succeeds if dpkg has the package, or a renamed package that provides it.
is_installed() {
  # shellcheck disable=SC2016 # dpkg-query expands the fields.
  dpkg-query -W -f '${db:Status-Abbrev} ${Package} ${Provides} \n' 2>/dev/null | tr , ' ' | grep '^.i' | grep -F " $1 " >/dev/null
}

# apt_offers PACKAGE: succeeds if apt can install the package, or a renamed package that provides it.
apt_offers() { apt-get --simulate --no-install-recommends install "$1" >/dev/null 2>&1; }

# has_contents PACKAGE: looks for the contents of a Debian package that may have been installed in some other way. It
# succeeds for packages that cannot be recognised, such as plugins: the step that uses one reports its absence.
has_contents() {
  case $1 in
    libdpdk-dev) pkg-config --exists libdpdk ;;
    libssl-dev) pkg-config --exists openssl ;;
    python3-scapy | python3-cryptography | python3-cryptography-vectors) /usr/bin/python3 -c "import $(tr - _ <<<"${1#python3-}")" ;;
    python3-venv) python3 -c 'import ensurepip' ;;
    clang | gcc | g++ | pkg-config | ethtool | tcpdump | charon-systemd | freeradius | tshark | fdisk | git | shellcheck | mypy | \
      faketime | mmdebstrap | keepalived | valgrind) command -v "$1" ;;
    iproute2) command -v ip ;;
    iputils-ping) command -v ping ;;
    nftables) command -v nft ;;
    iptables) command -v iptables-nft ;;
    nginx-light) command -v nginx ;;
    util-linux) command -v setpriv ;;
    procps) command -v sysctl ;;
    e2fsprogs) command -v e2fsck ;;
    strongswan-swanctl) command -v swanctl ;;
    dpdk-dev) command -v dpdk-testpmd ;;
    user-mode-linux) command -v linux.uml ;;
    frr) command -v vtysh ;;
    openbgpd) command -v bgpctl ;;
    dnsmasq-base) command -v dnsmasq ;;
    freeradius-utils) command -v radclient ;;
    eapoltest) command -v eapol_test ;;
  esac >/dev/null 2>&1
}

# need_contents PACKAGE...: names the packages that the scripts cannot install here, and fails if one is known to be missing.
need_contents() {
  local package missing=()
  say "this system must provide the equivalents of these Debian packages: $*"
  for package; do
    has_contents "$package" || missing+=("$package")
  done
  [ ${#missing[@]} -eq 0 ] || die "install your distribution's equivalents of these Debian packages: ${missing[*]}"
}

# find_rust: adds rustup's programs to the PATH. sudo hides those of the user who called it.
find_rust() {
  local home
  # shellcheck disable=SC1091 # rustup writes this file.
  [ ! -f "$HOME/.cargo/env" ] || . "$HOME/.cargo/env"
  if command -v rustup >/dev/null || [ -z "${SUDO_USER:-}" ]; then return; fi
  home=$(getent passwd "$SUDO_USER" | cut -d: -f6) || return 0
  [ ! -x "$home/.cargo/bin/rustup" ] || export PATH=$home/.cargo/bin:$PATH RUSTUP_HOME=$home/.rustup
}

# as_toolchain_owner COMMAND...: files of root in a user's toolchain directory would break that user's next update.
as_toolchain_owner() {
  local home=${RUSTUP_HOME:-$HOME/.rustup}
  if is_root && [ -d "$home" ] && [ ! -O "$home" ]; then
    setpriv --reuid "$(stat -Lc %u "$home")" --regid "$(stat -Lc %g "$home")" --clear-groups \
      env HOME="$(dirname "$home")" RUSTUP_HOME="$home" "$@"
  else
    "$@"
  fi
}

# oldest_rust: prints the oldest release that builds the project, which is the pinned one without its patch number.
oldest_rust() { cut -d. -f1,2 .rust-version; }

# use_toolchain: pins the compiler where rustup can, and accepts any that is recent enough where it cannot.
use_toolchain() {
  local pinned oldest found program
  local get_rustup="get rustup (see https://rustup.rs) with: curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs | sh"
  pinned=$(cat .rust-version) oldest=$(oldest_rust)
  find_rust
  if command -v rustup >/dev/null; then
    export RUSTUP_TOOLCHAIN=$pinned
    rustup toolchain list | grep "^$pinned" >/dev/null ||
      as_toolchain_owner rustup toolchain install "$pinned" --profile minimal --component rustfmt,clippy ||
      die "Rust $pinned is needed, and rustup could not install it: check the network, then run rustup toolchain install $pinned"
  fi
  # A distribution's Rust can come before rustup's on the PATH.
  for program in cargo rustc; do
    found=$("$program" --version 2>/dev/null | cut -d' ' -f2) ||
      die "$program was not found, and Rust $oldest or newer is needed: $get_rustup"
    printf '%s\n' "$oldest" "$found" | sort --version-sort --check=quiet ||
      die "$(command -v "$program") is version $found, but Rust $oldest or newer is needed: put ~/.cargo/bin first in PATH, or $get_rustup"
  done
}

# arm64_rust_problem: adds rustup's arm64 target to the toolchain, or prints why that is not possible.
arm64_rust_problem() {
  local triple=aarch64-unknown-linux-gnu
  [ ! -d "$(rustc --print target-libdir --target "$triple")" ] || return 0
  if ! command -v rustup >/dev/null; then
    echo "the arm64 build needs rustup: see https://rustup.rs"
  elif ! as_toolchain_owner rustup target add "$triple" >&2; then
    echo "rustup could not download its target $triple"
  fi
}

need_arm64_rust() {
  local problem
  problem=$(arm64_rust_problem)
  [ -z "$problem" ] || die "$problem"
}

# need_known_dpdk WAY-OUT: refuses an unsupported DPDK, which is the installed one or else the one that apt offers.
need_known_dpdk() {
  local oldest newest found
  read -r oldest newest <crates/dpdk-sys/releases.txt
  found=$(pkg-config --modversion libdpdk 2>/dev/null) ||
    found=$(LC_ALL=C apt-cache policy libdpdk-dev 2>/dev/null | grep Candidate:) || true
  # A missing DPDK is reported with the other missing packages.
  [[ $found =~ [0-9]{2}\.[0-9]{2} ]] || return 0
  found=${BASH_REMATCH[0]}
  [[ ${found/./} -ge ${oldest/./} && ${found/./} -le ${newest/./} ]] ||
    die "this system has DPDK $found, but Holdfast supports $oldest to $newest. $1"
}
