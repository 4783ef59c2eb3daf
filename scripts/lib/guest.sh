# shellcheck shell=bash
# Prepares the site with a real virtual machine (tests/system/sites/guest.py). Sourced by scripts/test, never run.

# guest_site [PART...] [--hold]
guest_site() {
  is_debian || die "this test needs Debian: run it with ./scripts/test systems VERSION COMMAND"
  build_for_sites
  step "packages for the guest's site" install_packages conntrack dnsmasq-base e2fsprogs openssh-client qemu-system-x86
  HOLDFAST_COMPRESSION=none step "system and package for the guest" prepare_containers "$TARGET/guest" \
    "$CONTAINER_DEBIAN,linux-image-cloud-amd64,openssh-server,ethtool"
  step "site guest" run_sites guest "$@"
}
