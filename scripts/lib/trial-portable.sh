# shellcheck shell=bash
# Tests the packages with static DPDK on the oldest and the newest systems. Sourced after sites.sh, never run.

# A system that reaches no mirror, with the dependencies of those packages instead of Debian's DPDK.
PORTABLE_DEBIAN=${CONTAINER_DEBIAN/librte-meta-bus,librte-meta-mempool,librte-meta-net/libnl-route-3-200,libnuma1}
# No Debian release has glibc 2.34. This is the build of RHEL 9's family that conda-forge publishes.
OLDEST_GLIBC=https://conda.anaconda.org/conda-forge/noarch/sysroot_linux-64-2.34-h087de78_3.conda
OLDEST_GLIBC_SHA256=08c50c314b331730eeb8f87c39a45e5426a5463e078392ab283e2552d753443e

# use_packaged_programs: sets `programs` to the directory in HOLDFAST_PACKAGED, or else builds the packages' programs.
use_packaged_programs() {
  programs=${HOLDFAST_PACKAGED:-$TARGET/programs/amd64}
  [ -n "${HOLDFAST_PACKAGED:-}" ] || step "build (packages)" ./scripts/package --arch amd64
}

# oldest_system DIRECTORY: installs Debian 11, which has Linux 5.10 and RHEL 9's version of rpm, and gives it glibc 2.34
# and OpenSSL 3.0.
oldest_system() {
  local root=$1/root libraries=$1/root/lib/x86_64-linux-gnu parts=$1/parts
  install_packages curl e2fsprogs openssh-client qemu-system-x86 unzip zstd
  daily_debian "$root" 11 --include="$PORTABLE_DEBIAN,linux-image-5.10.0-32-cloud-amd64,openssh-server,ethtool,rpm"
  [ -e "$libraries/libc-2.31.so" ] || return 0
  bootstrap_debian "$parts" "$(debian_codename 12)" --variant=extract --include=libssl3
  cp -a "$parts"/usr/lib/x86_64-linux-gnu/{lib{ssl,crypto}.so.3,ossl-modules} "$root/usr/lib/x86_64-linux-gnu/"
  curl --silent --show-error --fail --location --output "$parts/glibc.zip" "$OLDEST_GLIBC"
  sha256sum --check --quiet <<<"$OLDEST_GLIBC_SHA256 $parts/glibc.zip"
  unzip -p "$parts/glibc.zip" 'pkg-*' | tar --extract --zstd --directory "$parts"
  cp --remove-destination "$parts"/*/sysroot/lib64/*.so.[0-9] "$libraries/"
  ln -sf /lib/x86_64-linux-gnu/ld-linux-x86-64.so.2 "$root/lib64/"
  rm -r "$libraries"/*-2.31.so "$parts"
  ldconfig -r "$root"
}

# package_as VERSION DIRECTORY: packages the same programs under another version.
package_as() (
  other_version=$1
  # shellcheck disable=SC2317 # make_packages calls it.
  package_version() { echo "$other_version"; }
  make_packages "$programs" "$2"
)

# previous_packages DIRECTORY: lets the previous release package its own programs.
previous_packages() {
  local commit
  commit=$(git rev-parse --verify "$PREVIOUS_RELEASE^{commit}")
  build_commit "$commit" "$TARGET/previous/$commit"
  rm -rf "$1/source"
  git clone --quiet --no-checkout . "$1/source"
  git -C "$1/source" checkout --quiet "$commit"
  "$1/source/scripts/package" --programs "$TARGET/previous/$commit" --output "$1"
}

# try_portable PART
try_portable() {
  local work=$TARGET/portable/$1 site=vm system
  mkdir -p "$work"
  rm -f "$work"/*.{deb,rpm}
  ln "$TARGET"/portable/packages/*.{deb,rpm} "$work"
  case $1 in
    upgrade)
      site=package_upgrade system=$(host_system)
      daily_debian "$work/root" "${system#debian}" --include="$CONTAINER_DEBIAN,openssh-server,openssh-client"
      previous_packages "$work/previous"
      ;;
    rpm)
      site=rpm
      oldest_system "$work"
      package_as "$(package_version).later" "$work/new"
      ;;
    *)
      check_debian_version "$1"
      daily_debian "$work/root" "$1" --include="$PORTABLE_DEBIAN"
      ! grep '^Package: librte' "$work/root/var/lib/dpkg/status" || die "the clean system has DPDK"
      ;;
  esac
  run_sites "$site" --programs "$programs" --debian "$work"
}

# portable [PART...]
portable() {
  local part
  is_debian || die "this test needs Debian: run it with ./scripts/test systems VERSION COMMAND"
  need_namespaces
  step "packages" install_packages "${SITE_PACKAGES[@]}" "${PACKAGE_PACKAGES[@]}" "${CONTAINER_PACKAGES[@]}"
  use_packaged_programs
  step "packaging" make_packages "$programs" "$TARGET/portable/packages"
  [ $# -gt 0 ] || set -- "${DEBIAN_VERSIONS[@]}" upgrade rpm
  for part; do step "portable: $part" try_portable "$part"; done
}

# soak [--hold]: runs the office of tests/system/sites/soak.py on the packages.
soak() {
  need_namespaces
  step "packages" install_packages "${SITE_PACKAGES[@]}"
  use_packaged_programs

  # shellcheck disable=SC2034 # sites.sh uses it.
  SITE_PROGRAMS=$programs
  step "system and package for containers" prepare_containers "$TARGET/soak" "$CONTAINER_DEBIAN"
  step "site soak" run_sites soak "$@"
}
