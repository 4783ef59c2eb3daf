# The packages, installed, upgraded and removed in a clean Debian that boots in a container. Sourced, never run; after
# common.sh and package.sh.

TRIAL_PACKAGES=(mmdebstrap systemd-container)
# What apt would bring along: the container has no network.
TRIAL_DEBIAN=systemd-sysv,dbus,udev,kmod,iproute2,procps,nftables,librte-meta-bus,librte-meta-mempool,librte-meta-net,openssh-server,openssh-client

# try_packages PROGRAMS
try_packages() {
  local programs=$1 work=$TARGET/package/trial status=0 part
  install_packages "${PACKAGE_PACKAGES[@]}" "${TRIAL_PACKAGES[@]}"
  mkdir -p "$work/out"
  rm -rf "${work:?}/out"/*
  trial_debian "$work/root"
  make_packages "$programs" "$work/out/old"
  # The same programs under a later version: what an upgrade does to a running member is in the packages' scripts.
  for package in "$work"/out/old/*.deb; do later_version "$package" "$work/out/new"; done
  install -m 755 scripts/lib/trial-inside.sh "$work/out/trial"
  for part in confinement doctor shards threads; do install -m 755 "scripts/lib/trial-$part.sh" "$work/out/$part"; done
  trial_repository "$work/out/repository"
  boot_trial "$work" >"$work/log" 2>&1 || status=$?
  if [ "$status" != 0 ] || [ "$(cat "$work/out/verdict" 2>/dev/null)" != well ]; then
    tail -n 60 "$work/log" >&2
    tail -n 60 "$work/out/log" >&2
    die "the package test failed; see $work/out/log"
  fi
  grep '^--' "$work/out/log"
}

# trial_debian ROOT: made once a day.
trial_debian() {
  local system
  system=$(host_system)
  [[ $system == debian* ]] || die "this test needs Debian: run it with ./scripts/test systems VERSION COMMAND"
  daily_debian "$1" "${system#debian}" --include="$TRIAL_DEBIAN"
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
  dpkg-deb --root-owner-group -b "$work/it" "$2/" >/dev/null
  rm -rf "$work"
}

# boot_trial WORK: each boot finds the clean system; what it writes is gone with it, but for what is in WORK/out.
boot_trial() {
  local group=/sys/fs/cgroup/holdfast-trial
  (
    # A container manager wants a group of its own to make others in, where groups are of the second version.
    if [ -e /sys/fs/cgroup/cgroup.procs ] && mkdir -p "$group/host" 2>/dev/null; then echo "$BASHPID" >"$group/host/cgroup.procs"; fi
    unshare --mount --propagation=private sh -c '
      mount -t tmpfs tmpfs /run
      exec env SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 SYSTEMD_NSPAWN_API_VFS_WRITABLE=network \
        systemd-nspawn --quiet --boot --directory="$1/root" \
        --volatile=overlay --register=no --keep-unit --private-network --machine=holdfast-trial \
        --bind-ro=/sys/module --bind="$1/out:/out" --console=pipe \
        systemd.run="/out/trial" systemd.run_success_action=exit systemd.run_failure_action=exit \
        systemd.log_target=console
    ' sh "$1" </dev/null
  )
  local status=$?
  [ ! -d "$group" ] || find "$group" -depth -type d -exec rmdir {} \; 2>/dev/null || true
  return "$status"
}
