# shellcheck shell=bash
# The steps of scripts/install. Sourced after common.sh, never run.

# The memory of the largest compiler process, and that of each further one. `./scripts/test install` reports the first.
FIRST_JOB_MIB=2800
FURTHER_JOB_MIB=1900
# The disk space for the build directory, for the crates' sources, and for the compilers and libraries.
BUILD_DISK_MIB=1200
CRATES_DISK_MIB=300
TOOLS_DISK_MIB=2400
# The space that replaces the last of these once the libraries are installed.
UPGRADE_DISK_MIB=500
# How long to wait for automatic updates to release apt's lists.
LISTS_WAIT_S=600

PACKAGE_DIRECTORY=$TARGET/install
# This file exists if the last build had uncommitted changes, which its version does not show.
EDITED_MARK=$PACKAGE_DIRECTORY/edited

BUILD_ELSEWHERE="To build on another machine, run ./scripts/package there. Then copy target/package/holdfast_*.deb or the \
RPM to this machine, and install it; see docs/install.md."

# installed_version PACKAGE: prints nothing if the package is not installed.
installed_version() {
  # shellcheck disable=SC2016 # dpkg-query expands the fields.
  { dpkg-query -W -f '${db:Status-Status} ${Version}\n' "$1" 2>/dev/null || true; } | sed -n 's/^installed //p'
}

installed_packages() {
  local name
  for name in holdfast holdfast-witness holdfast-target; do
    [ -z "$(installed_version "$name")" ] || printf '%s ' "$name"
  done
}

# need_readable_clone: git refuses another user's clone, and the package would then get a version below all others.
need_readable_clone() {
  local error
  [ -e .git ] || return 0
  command -v git >/dev/null || install_packages git
  error=$(git rev-parse HEAD 2>&1) || die "git cannot read this clone: $error"
}

# ordered_part VERSION: prints the release and the number of commits, without the commit's ID and the system.
ordered_part() { grep -oE '^[^+]*(\+[0-9]+)?' <<<"$1" || true; }

# refuse_downgrade VERSION PACKAGE...: an earlier release may be unable to read what the installed one has stored.
refuse_downgrade() {
  local name installed
  for name in "${@:2}"; do
    installed=$(installed_version "$name")
    dpkg --compare-versions "$(ordered_part "$installed")" le "$(ordered_part "$1")" ||
      die "$name $installed is installed, which is newer than this clone's $1. Run git pull, or in a shallow clone git fetch \
--unshallow. For a downgrade, see docs/upgrade.md."
  done
}

# refuse_other_role PACKAGE: apt would stop the member and remove its package.
refuse_other_role() {
  local -A conflicts=([holdfast]=holdfast-witness [holdfast-witness]=holdfast)
  local other=${conflicts[$1]:-}
  [[ -z $other || -z $(installed_version "$other") ]] ||
    die "$1 cannot be installed beside $other. If this machine is to change its role, first run: apt remove $other"
}

# refuse_full_package PACKAGE...: a package with the system's DPDK may have an earlier DPDK than the full one.
refuse_full_package() {
  local name
  for name; do
    [[ $(installed_version "$name") =~ ~|^$ ]] ||
      die "the installed $name came from ./scripts/package. Upgrade it in the same way, or replace it with: $0 $name"
  done
}

# is_committed: without the option, git would rewrite the index of a user's clone as root.
is_committed() { [[ -e .git && -z $(git --no-optional-locks status --porcelain --untracked-files=no) ]]; }

# is_current VERSION PACKAGE...: succeeds if all packages were built from this source, for this or for all systems.
is_current() {
  local name
  is_committed && [ ! -e "$EDITED_MARK" ] || return 1
  for name in "${@:2}"; do
    [[ $(installed_version "$name") =~ ^("$1"|"${1%~*}")$ ]] || return 1
  done
}

# free_memory_mib FIELDS [ROOT]: prints the sum of these fields of /proc/meminfo, or less if a control group allows less,
# as in a container.
free_memory_mib() {
  local root=${2:-} mib controllers group directory file limit used
  mib=$(awk -v fields="^($1):" '$1 ~ fields { kib += $2 } END { print int(kib / 1024) }' "$root/proc/meminfo")

  while IFS=: read -r _ controllers group; do
    case $controllers in
      '') directory=$root/sys/fs/cgroup file=memory.max ;;
      memory) directory=$root/sys/fs/cgroup/memory file=memory.limit_in_bytes ;;
      *) continue ;;
    esac

    group+=/
    while [ -n "$group" ]; do
      group=${group%/*}
      limit=$(grep -sx '[0-9]*' "$directory$group/$file") || continue
      used=$(grep -sE '^(anon|total_rss) ' "$directory$group/memory.stat") || used=0
      limit=$(((limit - ${used#* }) >> 20))
      mib=$((limit < mib ? limit : mib))
    done
  done <"$root/proc/self/cgroup"
  echo "$mib"
}

# build_jobs RAM RAM-AND-SWAP CPUS: prints how many compilers fit into the free MiB. Only the first one may swap.
build_jobs() {
  local jobs=$(($1 > FIRST_JOB_MIB ? 1 + ($1 - FIRST_JOB_MIB) / FURTHER_JOB_MIB : 1))
  [ "$2" -ge "$FIRST_JOB_MIB" ] ||
    die "the build needs $FIRST_JOB_MIB MiB of free memory or swap, but this machine has $2 MiB. $BUILD_ELSEWHERE"
  echo $((jobs < $3 ? jobs : $3))
}

# used_mib DIRECTORY: prints 0 if it does not exist.
used_mib() { { du -sm "$1" 2>/dev/null || true; } | awk '{ mib = $1 } END { print mib + 0 }'; }

# free_space PATH: prints the free MiB and the mount point of the file system that holds the path, or would hold it.
free_space() {
  local path=$1
  while [ ! -e "$path" ]; do path=$(dirname "$path"); done
  df --block-size=1M --output=avail,target "$path" | tail -n 1
}

# need_disk: adds up what each file system must still take. An upgrade finds most of it in place.
need_disk() {
  local crates=${CARGO_HOME:-$HOME/.cargo} path mount free
  local -A wanted=([/usr]=$TOOLS_DISK_MIB) needed=() available=()
  ! is_installed libdpdk-dev || wanted[/usr]=$UPGRADE_DISK_MIB
  wanted[$crates]=$((CRATES_DISK_MIB - $(used_mib "$crates/registry")))
  wanted[$TARGET]=$((BUILD_DISK_MIB - $(used_mib "$TARGET/reproducible")))

  for path in "${!wanted[@]}"; do
    read -r free mount <<<"$(free_space "$path")"
    available[$mount]=$free
    needed[$mount]=$((${needed[$mount]:-0} + (${wanted[$path]} > 0 ? ${wanted[$path]} : 0)))
  done

  for mount in "${!needed[@]}"; do
    [ "${available[$mount]}" -ge "${needed[$mount]}" ] ||
      die "the build needs ${needed[$mount]} MiB of disk space in $mount, which has ${available[$mount]} MiB free. $BUILD_ELSEWHERE"
  done
}

# offers_version PACKAGE VERSION: succeeds if apt would install at least this version.
offers_version() {
  local candidate
  candidate=$(LC_ALL=C apt-cache policy "$1" | sed -n 's/^ *Candidate: \([0-9]\)/\1/p')
  [ -n "$candidate" ] && dpkg --compare-versions "$candidate" ge "$2"
}

# update_lists: apt does not wait for this lock by itself. Any other failure may concern an unrelated repository, and a
# missing package is reported later.
update_lists() {
  local output end=$((SECONDS + LISTS_WAIT_S))
  until output=$(LC_ALL=C apt-get -q update 2>&1); do
    echo "$output" >&2
    [[ $output == *'Could not get lock'* && $SECONDS -lt $end ]] || return 0
    sleep 10
  done
}

# get_rust: uses rustup or the Rust that is installed, or else installs the distribution's Rust or its rustup.
get_rust() {
  local wanted suffix
  wanted=$(oldest_rust)

  find_rust
  if command -v rustup >/dev/null || (use_toolchain) &>/dev/null; then
    use_toolchain
    return
  fi

  # Debian has a recent Rust for its browsers, and Ubuntu has several releases side by side.
  for suffix in '' -web $(apt-cache pkgnames rustc-1 | sed -n 's/^rustc\(-1\.[0-9]*\)$/\1/p' | sort -V); do
    offers_version "rustc$suffix" "$wanted" || continue
    apt-get --simulate --no-remove --no-install-recommends install {rustc,cargo}"$suffix" &>/dev/null || continue

    apt_install {rustc,cargo}"$suffix" ca-certificates
    [ ! -d "/usr/lib/rust$suffix/bin" ] || PATH=/usr/lib/rust$suffix/bin:$PATH
    use_toolchain
    return
  done

  ! apt-get --simulate --no-remove install rustup &>/dev/null || apt_install rustup ca-certificates
  use_toolchain
}

get_libraries() {
  offers_version libdpdk-dev 0 || die "apt offers no libdpdk-dev. $BUILD_ELSEWHERE"
  install_packages ca-certificates "${BUILD_PACKAGES[@]}" "${PACKAGE_PACKAGES[@]}"
}

# build_gently JOBS: a gateway may be running, and must keep its CPU time and its memory.
build_gently() {
  CARGO_BUILD_JOBS=$1 nice -n 19 choom -n 1000 -- scripts/package --system-dpdk --output "$PACKAGE_DIRECTORY"
}

# install_built PACKAGE...
install_built() {
  local name files=()
  for name; do files+=("$PACKAGE_DIRECTORY/$name"_*.deb); done

  # The same version is installed again after an edit. Two commits with the same number may sort either way.
  apt_install --reinstall --allow-downgrades -o APT::Sandbox::User=root -o Dpkg::Options::=--force-confold "${files[@]}"
  if is_committed; then rm -f "$EDITED_MARK"; else touch "$EDITED_MARK"; fi
}

# tell_next_step PREVIOUS-PACKAGES PACKAGE
tell_next_step() {
  if [[ " $1" == *" $2 "* ]]; then
    say "A running daemon keeps its previous version until you restart it. Read docs/upgrade.md first."
    return
  fi

  case $2 in
    holdfast) say "To create a gateway, run: holdfast init --public NAME (see docs/start.md)" ;;
    holdfast-witness) say "To add this witness, run on a member: holdfast cluster invite --witness (see docs/lan.md)" ;;
    holdfast-target) say "To set up the agent, see docs/targets.md" ;;
  esac
}
