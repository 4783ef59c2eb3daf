# shellcheck shell=bash
# Names Debian releases, and installs the systems that the appliance and the package tests boot. Sourced by common.sh,
# never run.

# host_system: prints this machine's distribution and its version, such as debian13.
host_system() { sh -c '. /etc/os-release && echo "$ID${VERSION_ID:-}"'; }

host_codename() { sh -c '. /etc/os-release && echo "${VERSION_CODENAME:-unstable}"'; }

check_debian_version() {
  [[ " ${DEBIAN_VERSIONS[*]} " == *" $1 "* ]] || die "Debian $1 is not supported; use one of: ${DEBIAN_VERSIONS[*]}"
}

# debian_codename VERSION: prints the name under which mirrors and apt know a release.
debian_codename() {
  install_packages distro-info-data >&2
  awk -F, -v version="$1" '$1 == version { print $3 }' /usr/share/distro-info/debian.csv | grep . ||
    die "this system does not know Debian $1: upgrade the package distro-info-data"
}

# daily_debian ROOT VERSION MMDEBSTRAP-OPTION...: installs a minimal Debian, unless ROOT was installed today in the same
# way. The daily renewal brings Debian's security updates.
daily_debian() {
  local root=$1 codename today
  today="$(date +%F) ${*:2}"
  [ "$(cat "$root.made" 2>/dev/null)" != "$today" ] || return 0
  rm -f "$root.made"
  codename=$(debian_codename "$2")
  bootstrap_debian "$root" "$codename" --variant=minbase --dpkgopt=force-unsafe-io "${@:3}"
  printf '%s' "$today" >"$root.made"
}

# bootstrap_debian ROOT CODENAME MMDEBSTRAP-OPTION...: replaces ROOT with packages of a Debian release.
bootstrap_debian() {
  local root=$1 codename=$2 sources=()
  install_packages mmdebstrap debian-archive-keyring
  rm -rf "$root"
  mkdir -p "$root"
  # Use this machine's mirrors if it has any for Debian.
  if is_debian && grep -qs "^[^#]* $(host_codename)" "$(debian_sources 2>/dev/null)"; then
    sources=("$root.$(basename "$(debian_sources)")")
    sed "s/ $(host_codename)/ $codename/g" "$(debian_sources)" >"${sources[0]}"
  fi
  mmdebstrap --quiet "${@:3}" "$codename" "$root" "${sources[@]}"
}
