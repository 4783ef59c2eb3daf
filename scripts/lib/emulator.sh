# The emulator of machines with network cards. Sourced, never run; after common.sh.

# The first release with a card that has virtual functions (igb).
EMULATOR_OLDEST=1:8

# install_emulator [PACKAGE]: installs a recent enough QEMU for x86, and the package for another CPU, which must have the
# same version. On Debian 12, it adds the source of the backports for this.
install_emulator() {
  local package=${1:-qemu-system-x86} installed candidate release
  installed=$(dpkg-query -W -f '${Version}' "$package" 2>/dev/null) || installed=
  if is_new_emulator "$installed"; then return; fi
  [ "$(id -u)" = 0 ] || die "QEMU ${EMULATOR_OLDEST#*:} or newer is missing, and only root can install it"
  apt-get -q update
  candidate=$(apt-cache policy "$package" | sed -n 's/^ *Candidate: //p')
  if is_new_emulator "$candidate"; then
    release=()
  else
    release=$(. /etc/os-release && echo "$VERSION_CODENAME")-backports
    apt-get indextargets --format '$(CODENAME)' | grep -x "$release" >/dev/null || add_source "$release"
    release=(--target-release "$release")
  fi
  say "installing $package"
  apt_install "${release[@]}" qemu-system-x86 "$@" || die "apt-get could not install QEMU ${EMULATOR_OLDEST#*:} or newer"
}

is_new_emulator() { [ -n "$1" ] && dpkg --compare-versions "$1" ge "$EMULATOR_OLDEST"; }

# add_source RELEASE: from the mirror this machine has Debian from. It stays, so that what came from there is kept
# up to date; apt takes nothing else from backports unless told.
add_source() {
  local release=$1 mirror
  mirror=$(apt-get indextargets --format '$(SITE)' "Codename: ${release%-backports}" | head -1)
  [ -n "$mirror" ] || die "apt has no mirror for Debian ${release%-backports}"
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $release main" \
    >"/etc/apt/sources.list.d/$release.list"
  apt-get -q update
}
