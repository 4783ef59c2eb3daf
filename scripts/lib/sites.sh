# shellcheck shell=bash
# The manual's procedures as tests (tests/system/sites). Sourced by scripts/test, never run.

SITE_PACKAGES=("${BUILD_PACKAGES[@]}" "${BED_PACKAGES[@]}" "${ROUTING_PACKAGES[@]}" "${DNS_PACKAGES[@]}"
  conntrack curl iputils-arping openssl python3 python3-cryptography)
CONTAINER_PACKAGES=(mmdebstrap systemd-container)
# The package's dependencies, because a container reaches no mirror, and what the sites themselves run there.
CONTAINER_DEBIAN=systemd-sysv,dbus,udev,kmod,iproute2,procps,nftables,librte-meta-bus,librte-meta-mempool,librte-meta-net,python3,curl
# The commit that `scripts/test upgrade` starts from by default.
PREVIOUS_RELEASE=012c7e19
# The programs that the sites run: those of the packages if the caller names them, or else the debug build.
SITE_PROGRAMS=${HOLDFAST_PACKAGED:-$TARGET/debug}
container_options=()

# build_for_sites: builds the programs. With a test among its targets, Cargo reuses the libraries of `scripts/test`.
build_for_sites() {
  need_namespaces
  step "packages" install_packages "${SITE_PACKAGES[@]}"
  [ -z "${HOLDFAST_PACKAGED:-}" ] || return 0
  lint_while_building
  # A dozen daemons run at once in the sites. Unoptimized, they lose their leases on two cores.
  step "lints, build" cargo build --locked --workspace --bins --test pages \
    --config profile.dev.package.holdfast.opt-level=1
}

# prepare_containers DIRECTORY PACKAGES: installs the Debian that the containers boot, and builds our packages for it.
prepare_containers() {
  local system
  is_debian || return 0
  system=$(host_system)
  install_packages "${PACKAGE_PACKAGES[@]}" "${CONTAINER_PACKAGES[@]}"
  daily_debian "$1/root" "${system#debian}" --include="$2"
  # The real packages are built on this release too, and differ only in DPDK.
  [ "$system" != "debian${DEBIAN_VERSIONS[0]}" ] || check_libraries --shared-dpdk "${PACKAGED_PROGRAMS[@]/#/$SITE_PROGRAMS/}"
  make_packages "$SITE_PROGRAMS" "$1"
  container_options=(--debian "$1")
}

run_sites() {
  /usr/bin/python3 -B tests/system/sites/run.py --programs "$SITE_PROGRAMS" --logs "$TARGET/sites" \
    "${container_options[@]}" "$@"
}

# sites [SITE [PART...]] [--hold]: runs the named site, or else the sites and the slow tests of CI.
sites() {
  if [[ ${1:-} =~ ^(packages|ansible|container)$ ]]; then
    trial "$@"
    return
  fi
  build_for_sites
  [[ ${1:-} =~ ^(aws|faults|lifecycle|upgrade)$ ]] || HOLDFAST_COMPRESSION=none \
    step "system and package for containers" prepare_containers "$TARGET/containers" "$CONTAINER_DEBIAN"
  # Members that are set up as the manual says reserve pages on this machine.
  remember_hugepages
  step "the reader of the manual" /usr/bin/python3 -B -m unittest discover --start-directory tests/system/sites
  step "sites" run_sites "$@"
  give_back_hugepages
  [ $# -eq 0 ] || return 0
  run_slow_tests "not $(release_tests)"
  # The tests build the whole workspace, which turns on features that the packaged programs lack.
  step "the packages' features" cargo check --locked --bins --package holdfast --package holdfast-web
}

# hook_against_moto: runs the packaged hook for AWS against an imitation of EC2 that shares no code with ours.
hook_against_moto() {
  install_packages python3 python3-venv
  [ -x "$TARGET/moto/bin/pip" ] || /usr/bin/python3 -m venv "$TARGET/moto"
  "$TARGET/moto/bin/pip" install --quiet --disable-pip-version-check moto==5.2.7 flask==3.1.3 flask-cors==6.1.0
  "$TARGET/moto/bin/python" -B tests/system/networks/cloud/test_with_moto.py
}

# build_commit COMMIT DIRECTORY: builds the programs of a commit into the directory, unless they are there.
build_commit() {
  local source=$TARGET/previous/source build=$TARGET/previous/build packages=(-p holdfast)
  [ ! -d "$2" ] || return 0
  rm -rf "$source" "$2.new"
  mkdir -p "$source" "$2.new"
  # With the commit's own file times, Cargo would take the build of a later commit as current.
  git archive "$1" | tar --extract --touch --directory "$source"
  [ ! -d "$source/crates/web" ] || packages+=(-p holdfast-web)
  (cd "$source" && CARGO_TARGET_DIR=$build cargo build --locked "${packages[@]}" --bins)
  find "$build/debug" -maxdepth 1 -type f -executable -name 'holdfast*' -exec mv -t "$2.new" {} +
  mv "$2.new" "$2"
}

# upgrade_from [COMMIT]: upgrades a cluster from the programs of that commit to those of the working tree.
upgrade_from() {
  local commit
  need_namespaces
  install_packages git "${SITE_PACKAGES[@]}"
  commit=$(git rev-parse --quiet --verify "${1:-$PREVIOUS_RELEASE}^{commit}") ||
    die "${1:-$PREVIOUS_RELEASE} is not a commit of this clone; in a shallow clone, run git fetch --unshallow"
  step "build of ${commit:0:8}" build_commit "$commit" "$TARGET/previous/$commit"
  build_for_sites
  step "upgrade from ${commit:0:8}" run_sites upgrade --previous "$TARGET/previous/$commit"
}

# install_api_clients DIRECTORY: Debian has neither OpenTofu nor Schemathesis.
install_api_clients() {
  install_packages haproxy
  if [ ! -x "$1/tofu/bin/tofu" ]; then
    command -v micromamba >/dev/null || die "OpenTofu comes from conda-forge: install micromamba from https://mamba.readthedocs.io"
    micromamba create --yes --quiet --prefix "$1/tofu" --override-channels --channel conda-forge \
      opentofu=1.11.5 terraform-provider-restapi=3.0.0
  fi
  [ ! -x "$1/python/bin/schemathesis" ] || return 0
  install_packages python3-venv
  python3 -m venv "$1/python"
  "$1/python/bin/pip" install --quiet --disable-pip-version-check schemathesis==4.32.5
}

# api_clients [PART...] [--hold]
api_clients() {
  export HOLDFAST_API_CLIENTS=$TARGET/api-clients
  step "OpenTofu and Schemathesis" install_api_clients "$HOLDFAST_API_CLIENTS"
  build_for_sites
  step "site api" run_sites api "$@"
}

# active_directory [PART...] [--hold]
active_directory() {
  step "Samba and FreeRADIUS" install_packages samba-ad-dc samba-ad-provision winbind freeradius
  build_for_sites
  step "site directory" run_sites directory "$@"
}

# real_servers [PART...]: follows docs/services.md with a database and web servers.
real_servers() {
  step "nginx" install_packages nginx curl dnsmasq-base
  if [[ ${1:--} == -* || " $* " == *" database "* ]]; then
    step "Patroni" install_packages postgresql patroni python3-etcd python3-psycopg2 etcd-server
  fi
  build_for_sites
  step "site servers" run_sites servers "$@"
}

# generators [TREX PKTGEN [PART...]]: follows perf/README.md with the directory of a TRex release and the Pktgen program.
generators() {
  local reason TREX=${1:-${TREX:-}} PKTGEN=${2:-${PKTGEN:-}}
  reason=$(missing_need generators)
  [ -z "$reason" ] || { echo "generators: SKIPPED, because $reason"; return; }

  HOLDFAST_TREX=$(cd "$CALLER" && realpath -m "$TREX")
  HOLDFAST_PKTGEN=$(cd "$CALLER" && realpath -m "$PKTGEN")
  export HOLDFAST_TREX HOLDFAST_PKTGEN HOLDFAST_TREX_CLIENT=$TARGET/trex-client
  [ -x "$HOLDFAST_TREX/_t-rex-64" ] || die "$TREX has no program _t-rex-64; name the directory of a TRex release"
  [[ -f $HOLDFAST_PKTGEN && -x $HOLDFAST_PKTGEN ]] || die "$PKTGEN is not a program; name the file pktgen"

  install_packages python3-venv
  step "TRex's client library" perf/trex/python -c ''
  build_for_sites
  step "site generators" run_sites generators "${@:3}"
}
