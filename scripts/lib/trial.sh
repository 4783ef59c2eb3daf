# shellcheck shell=bash
# Prepares the sites that test the packages, the Ansible role and the example container. Sourced after sites.sh, never run.

# trial SITE [PART...] [--hold]
trial() {
  is_debian || die "this test needs Debian: run it with ./scripts/test systems VERSION COMMAND"
  build_for_sites
  step "system and packages for containers" prepare_trial "$1"
  step "site $1" run_sites "$@"
}

packages_site() { trial packages "$@"; }
container_site() { trial container "$@"; }
ansible_site() { trial ansible "$@"; }

# prepare_trial SITE: these sites have a system of their own, because the other sites use port 22 themselves.
prepare_trial() {
  local work=$TARGET/trials package
  prepare_containers "$work" "$CONTAINER_DEBIAN,openssh-server,openssh-client,dnf,rpm"
  rm -rf "$work"/{new,repository}
  # The same programs under a later version: what an upgrade does to a running member is in the packages' scripts.
  for package in "$work"/*.deb; do later_version "$package" "$work/new"; done
  case $1 in
    packages) trial_repository "$work/repository" ;;
    ansible) install_packages ansible-core apt-utils gpg gpg-agent openssh-client rpm ;;
  esac
}

# trial_repository FOLDER: what `holdfast doctor` has installed, for a container without a network. The firmware is only
# named like Debian's, which is not free and of which every release has another file.
trial_repository() {
  local folder=$1 firmware=$1/firmware
  mkdir -p "$firmware"/{DEBIAN,lib/firmware/intel/ice/ddp}
  (cd "$folder" && apt-get -q -o APT::Sandbox::User=root download systemd-timesyncd)
  printf '%s\n' 'Package: firmware-misc-nonfree' 'Version: 1' 'Architecture: all' 'Maintainer: nobody <nobody@localhost>' \
    'Provides: firmware-intel-misc' 'Description: stands for firmware' >"$firmware/DEBIAN/control"
  echo nothing >"$firmware/lib/firmware/intel/ice/ddp/ice.pkg"
  dpkg-deb --root-owner-group -b "$firmware" "$folder/" >/dev/null
  rm -r "$firmware"
  (cd "$folder" && dpkg-scanpackages --multiversion . >Packages 2>/dev/null)
}

# later_version PACKAGE FOLDER
later_version() {
  local work
  work=$(mktemp -d)
  mkdir -p "$2"
  dpkg-deb -R "$1" "$work/it"
  sed -i 's/^Version: .*/&.later/' "$work/it/DEBIAN/control"
  dpkg-deb --root-owner-group -Zzstd -b "$work/it" "$2/" >/dev/null
  rm -rf "$work"
}

# managers [SITE [PART...]]: docs/start.md beside the network managers and the firewall of other distributions.
managers() {
  is_debian || die "this test needs Debian: run it with ./scripts/test systems VERSION COMMAND"
  build_for_sites
  HOLDFAST_COMPRESSION=none step "system and package for containers" prepare_containers "$TARGET/managers" \
    "$CONTAINER_DEBIAN,network-manager,netplan.io,firewalld,netbase"
  [ $# -gt 0 ] || step "site netplan" run_sites netplan
  step "site ${1:-network_manager}" run_sites "${@:-network_manager}"
}
