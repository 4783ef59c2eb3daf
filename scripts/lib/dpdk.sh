# shellcheck shell=bash
# Builds the static DPDK of the packages from Debian's source package, and compiles against Debian's newest DPDK. Sourced
# after common.sh, never run.

# The Debian release whose DPDK is used. Debian follows an LTS branch, and adds security fixes.
DPDK_DEBIAN=13
# The directories in DPDK's drivers/net. Some contain several drivers: e1000 also has igb and igbvf.
DPDK_DRIVERS=(af_packet af_xdp bnxt bonding e1000 ena gve i40e iavf ice igc ixgbe memif mlx4 mlx5 netvsc null ring tap
  virtio vmxnet3)
# A shorter list saves minutes in a trial build.
[ -z "${HOLDFAST_DRIVERS:-}" ] || read -ra DPDK_DRIVERS <<<"$HOLDFAST_DRIVERS"
DPDK_TOOLS=(dpkg-dev meson ninja-build python3-pyelftools xz-utils)
# The names or symbol versions of these libraries differ between distributions, so they are static too.
DPDK_STATIC_PACKAGES=(libbpf-dev libibverbs-dev libxdp-dev)
DPDK_LIBRARY_PACKAGES=("${DPDK_STATIC_PACKAGES[@]}" libelf-dev libnl-3-dev libnl-route-3-dev libnuma-dev zlib1g-dev)
DPDK_LINK='-l:libxdp.a -l:libbpf.a -l:libmlx4.a -l:libmlx5.a -l:libibverbs.a -lelf -lnl-route-3 -lnl-3 -lnuma -lz -lm -lgcc -lc'

# dpdk_apt DIRECTORY COMMAND...: runs apt-get or apt-cache with private lists of Debian's packages.
dpdk_apt() {
  "$2" -qq -o Dir::Etc::sourcelist=- -o "Dir::Etc::sourceparts=$1/sources" -o "Dir::State::lists=$1/lists" \
    -o "Dir::Cache=$1" -o APT::Sandbox::User=root "${@:3}"
}

# newest_dpdk DIRECTORY: updates the private lists, and prints the version of the source package.
newest_dpdk() {
  local codename sources
  codename=$(debian_codename "$DPDK_DEBIAN") && sources=$(debian_sources) || return
  mkdir -p "$1/sources" "$1/lists/partial"
  sed -E "/^deb-src /d; s/ $(host_codename)/ $codename/g; s/^Types:.*/Types: deb-src/; s/^deb /deb-src /" "$sources" \
    >"$1/sources/${sources##*/}"
  dpdk_apt "$1" apt-get update >&2 || return
  dpdk_apt "$1" apt-cache showsrc --only-source dpdk | sed -n '/~bpo/d; s/^Version: //p' | sort -V | tail -1 | grep .
}

# compile_dpdk SOURCE DESTINATION [MESON-OPTION...]
compile_dpdk() (
  local drivers=(bus/{auxiliary,pci,vdev,vmbus} common/{iavf,mlx5} mempool/{ring,stack} "${DPDK_DRIVERS[@]/#/net/}")
  cd "$1" || exit
  # DPDK uses every optional library that it finds, so the result would depend on what else is installed.
  sed -i -E "s/find_library\((pcap_lib|'(execinfo|fdt|mtcr_ul)'),/find_library('unused',/" \
    config/meson.build drivers/common/mlx5/linux/meson.build
  mkdir -p visible
  printf 'Name: libxdp\nDescription:\nVersion: %s\nLibs: -lxdp\n' "$(pkg-config --modversion libxdp)" >visible/libxdp.pc
  # The compiler's options are those of Debian's own build. Inside the source, all paths in the code are relative.
  env -u CFLAGS -u CPPFLAGS -u LDFLAGS -u PKG_CONFIG_PATH PKG_CONFIG_LIBDIR="$PWD/visible" \
    meson setup build --prefix=/usr --libdir=lib --buildtype=plain -Dplatform=generic -Ddeveloper_mode=disabled \
    -Dc_args='-O2 -w -fstack-protector-strong -D_FORTIFY_SOURCE=2 -ffunction-sections -fdata-sections' \
    -Dtests=false -Ddisable_apps='*' -Denable_kmods=false -Dmax_numa_nodes=32 \
    -Denable_libs=cryptodev,gso,ip_frag,sched,security,timer \
    -Denable_drivers="$(IFS=,; echo "${drivers[*]}")" "${@:3}" &&
    ninja -C build -j "$(nproc)" &&
    meson install -C build --no-rebuild --quiet --destdir "$2"
)

# static_sources SYSROOT: prints the source package and the version of each static library.
static_sources() {
  local name
  # Slim container images have no changelogs, and the root for arm64 has no database of packages.
  # shellcheck disable=SC2016 # These are dpkg's variables.
  [ -n "$1" ] || { dpkg-query --show --showformat '${source:Package} ${source:Version}\n' "${DPDK_STATIC_PACKAGES[@]}"; return; }
  for name in "${DPDK_STATIC_PACKAGES[@]}"; do
    zcat "$1/usr/share/doc/$name/changelog.Debian.gz" | sed -n '1s/ (\([^)]*\)).*/ \1/p'
  done
}

# describe_dpdk DIRECTORY VERSION SYSROOT: writes the pkg-config file that the root's build.rs reads, and the directory `static`,
# which accompanies the programs and says what has been linked into the daemon.
describe_dpdk() (
  local facts drivers archives name flags
  export LC_ALL=C
  cd "$1" || exit
  archives=(usr/lib/librte_*.a)
  facts=$(grep -aho 'PMD_INFO_STRING= {"name": "[^}]*}' "${archives[@]}")
  drivers=$(sed -n 's/.*"name": "\(net_[^"]*\)".*/\1/p; s/.*"name": "mlx5_eth".*/net_mlx5/p' <<<"$facts" | sort -u | xargs)
  mkdir -p pkgconfig static
  echo "$drivers" >static/drivers
  {
    sed -n 's/.*"name": "\(net_[^"]*\)".*"pci_ids": \[\].*/\1/p' <<<"$facts"
    { grep -oE '\[[0-9]+, [0-9]+' <<<"$facts" || true; } | tr -d '[,' | xargs -r printf '%04x:%04x\n'
  } | sort -u >static/devices
  echo "dpdk $2 $DPDK_DEBIAN" >static/sources
  cp source/debian/copyright static/dpdk.copyright
  for name in "${DPDK_STATIC_PACKAGES[@]}"; do
    cp "$3/usr/share/doc/$name/copyright" "static/${name%-dev}.copyright"
  done
  static_sources "$3" | sed "s/\$/ ${DEBIAN_VERSIONS[0]}/" >>static/sources
  flags=$(sed -n 's/^Cflags: *//p' usr/lib/pkgconfig/libdpdk-libs.pc)
  archives=("${archives[@]##*/}")
  # A driver registers itself in a constructor that nothing refers to, so the whole archives are needed.
  cat >pkgconfig/libdpdk.pc <<END
includedir=$PWD/usr/include
static_drivers=$drivers
static_link=-L$PWD/usr/lib -Wl,--whole-archive ${archives[*]/#/-l:} -Wl,--no-whole-archive $DPDK_LINK

Name: DPDK
Description: The static DPDK of Holdfast's packages
Version: $(<source/VERSION)
Cflags: $flags
END
)

# use_static_dpdk ARCHITECTURE: builds DPDK unless it is current, and makes cargo in this shell use it. Sets STATIC_DPDK.
use_static_dpdk() {
  local work=$TARGET/dpdk version recipe root='' options=()
  install_packages "${DPDK_TOOLS[@]}"
  if [ "$1" = "$(dpkg --print-architecture)" ]; then
    install_packages "${DPDK_LIBRARY_PACKAGES[@]}"
  else
    use_cross_toolchain "${DPDK_LIBRARY_PACKAGES[@]}"
    root=$CROSS_ROOT options=(--cross-file "$CROSS/meson.ini")
  fi
  version=$(newest_dpdk "$work") || die "apt finds no source package dpdk for Debian $DPDK_DEBIAN; check the mirror in $(debian_sources)"
  # Cargo notices another directory, but not another archive in the same directory.
  recipe=$({
    declare -f compile_dpdk order_af_packet_ring
    echo "$version ${DPDK_DRIVERS[*]}"
    static_sources "$root"
  } | sha256sum)
  STATIC_DPDK=$work/$1-${recipe:0:12}
  if [ ! -e "$STATIC_DPDK/built" ]; then
    say "building DPDK $version for $1"
    rm -rf "${work:?}/$1"-*
    mkdir "$STATIC_DPDK"
    (
      cd "$STATIC_DPDK" && dpdk_apt "$work" apt-get source --download-only "dpdk=$version" &&
        dpkg-source --extract dpdk_*.dsc source && { [ "$1" = amd64 ] || order_af_packet_ring source; } &&
        compile_dpdk source "$STATIC_DPDK" "${options[@]}" && touch built
    ) >"$work/log" 2>&1 || { tail -n 40 "$work/log" >&2; die "DPDK could not be built; see $work/log"; }
  fi
  describe_dpdk "$STATIC_DPDK" "$version" "$root"
  export PKG_CONFIG_PATH=$STATIC_DPDK/pkgconfig
}

# unpack_testing_dpdk DIRECTORY: unpacks the headers from Debian testing, and describes them in DIRECTORY/libdpdk.pc.
unpack_testing_dpdk() (
  local sources mirror description
  sources=$(debian_sources) && mirror=$(grep -v '^#' "$sources" | grep -oE '[a-z+]+://[^ ]+' | grep -vm1 security) || exit
  mkdir -p "$1/sources" "$1/lists/partial" && cd "$1" && rm -rf root ./*.deb || exit
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror testing main" >sources/testing.list
  dpdk_apt "$1" apt-get update && dpdk_apt "$1" apt-get download libdpdk-dev/testing &&
    dpkg-deb --extract libdpdk-dev_*.deb root || exit

  # Nothing is linked, so the libraries and their dependencies are left out.
  description=$(cat root/usr/lib/*/pkgconfig/libdpdk-libs.pc) || exit
  sed "/^Libs/d; /^Requires/d; s|^prefix=|&$1/root|" <<<"$description" >libdpdk.pc
)

# compile_with_newest_dpdk: compiles all code that uses DPDK's headers. Debian testing follows the newest LTS release.
compile_with_newest_dpdk() {
  local work=$TARGET/newest-dpdk flags
  install_packages "${BUILD_PACKAGES[@]}" debian-archive-keyring
  step "headers from Debian testing" unpack_testing_dpdk "$work"

  export PKG_CONFIG_PATH=$work
  read -ra flags <<<"$(pkg-config --cflags libdpdk)"
  step "mock NIC" cc -fsyntax-only -Werror=implicit-function-declaration "${flags[@]}" crates/testbed/src/mock_nic.c
  step "bindings for DPDK $(pkg-config --modversion libdpdk)" \
    cargo check --locked --target-dir "$work/target" -p holdfast-dpdk-wrap
}
