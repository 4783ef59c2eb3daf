# Packages from programs that are built. Sourced, never run; after common.sh.

. scripts/lib/libraries.sh
. scripts/lib/rpm.sh

PACKAGE_PACKAGES=(debhelper dpkg-dev fakeroot git)
PACKAGED_PROGRAMS=(holdfastd holdfast holdfast-target holdfast-witness holdfast-web)

# package_version: higher with each commit, and below that of the next release.
package_version() {
  local number commits=0 commit=unknown
  number=$(sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"/\1/p' Cargo.toml)
  if git rev-parse --verify -q HEAD >/dev/null; then
    commits=$(git rev-list --count HEAD) commit=$(git rev-parse --short=12 HEAD)
  fi
  echo "$number+$commits.$commit"
}

# commit_date: prints the date that dpkg gives to every file, so that two builds of one commit are identical.
commit_date() { git log -1 --no-show-signature --format=%cD 2>/dev/null || date -R; }

# copy_manual DIRECTORY: copies the manual with the repository's layout, so that its links and pictures keep working.
copy_manual() {
  mkdir -p "$1"
  cp -r --parents README.md CHANGELOG.md LICENSE docs/* perf/README.md perf/results/* tests/compliance/* "$1"
}

# make_portable TREE PROGRAMS: adds what packages with a static DPDK need: dependencies that hold on every distribution,
# the licences of the static libraries, and the check of the member's drivers.
make_portable() {
  local tree=$1 static=$2/static name files
  for name in "${!RPM_RELATIONS[@]}"; do
    mapfile -t files < <(grep -o '^programs/[^ ]*' "$tree/debian/$name.install")
    echo "shlibs:Depends=$(debian_dependencies "${files[@]/#/$tree/}")" >"$tree/debian/$name.portable"
  done
  cp "$static"/*.copyright "$tree/manual/"
  { echo "supported='$(xargs -n 12 <"$static/devices")'"; cat "$tree/check-drivers.sh"; } >"$tree/check"
  sed -i "/^set -e\$/r $tree/check" "$tree/debian/holdfast.preinst"
}

# publish_packages DIRECTORY OUTPUT ARCHITECTURE: replaces the packages of one architecture, and prints their names.
publish_packages() {
  local file
  rm -f "$2"/holdfast*{"_$3.deb",".${RPM_ARCHITECTURES[$3]}.rpm"}
  for file in "$1"/*.{deb,rpm}; do
    [ ! -e "$file" ] || { mv "$file" "$2/"; echo "$2/${file##*/}"; }
  done
  rm -rf "$1"
}

# make_packages PROGRAMS OUTPUT [ARCHITECTURE]: prints what it made.
make_packages() {
  local programs=$1 output=$2 architecture=${3:-$(dpkg --print-architecture)} work version maintainer portable= runner=
  version=$(package_version)
  if has_shared_dpdk "$programs"; then
    # The suffix makes apt replace the package when the host moves to the next Debian release.
    version+="~$(host_system)"
  else
    portable=yes
    [ -s "$programs/static/devices" ] || die "$programs/static is missing; copy the whole directory from target/programs"
    check_libraries "${PACKAGED_PROGRAMS[@]/#/$programs/}"
    install_packages rpm
  fi
  [ "$architecture" = "$(dpkg --print-architecture)" ] || runner=$CROSS/bin/run
  say "building packages of version $version"
  mkdir -p "$output"
  work=$(mktemp -d "$output/build.XXXXXX")
  cp -r appliance/dist/package "$work/holdfast"
  mkdir "$work/holdfast"/{programs,man}
  install -t "$work/holdfast/programs" "${PACKAGED_PROGRAMS[@]/#/$programs/}"
  cp -r appliance/dist/ansible "$work/holdfast/"
  copy_manual "$work/holdfast/manual"
  cp crates/config/src/example.toml "$work/holdfast/examples/holdfast.toml"
  cp crates/config/src/target-example.toml "$work/holdfast/examples/target.toml"
  ${runner:+"$runner"} "$programs/holdfast" manual "$work/holdfast/man" >/dev/null
  [ -z "$portable" ] || make_portable "$work/holdfast" "$programs"
  # The project publishes no packages, so their maintainer is whoever builds them.
  maintainer="${DEBFULLNAME:-Unnamed builder} <${DEBEMAIL:-nobody@holdfast.invalid}>"
  MAINTAINER=$maintainer awk '/^Maintainer:/ { $0 = "Maintainer: " ENVIRON["MAINTAINER"] } 1' \
    appliance/dist/package/debian/control >"$work/holdfast/debian/control"
  cat >"$work/holdfast/debian/changelog" <<EOF
holdfast ($version) $(host_codename); urgency=medium

  * The release notes are in CHANGELOG.md of the manual.

 -- $maintainer  $(commit_date)
EOF
  (
    cd "$work/holdfast" && dpkg-buildpackage --build=binary --no-sign --no-check-builddeps --host-arch "$architecture" &&
      { [ -z "$portable" ] || make_rpms . "$version" "$architecture"; }
  ) >"$work/log" 2>&1 || { tail -40 "$work/log" >&2; die "the packages could not be built"; }
  publish_packages "$work" "$output" "$architecture"
}

# make_packages_in_system VERSION PROGRAMS OUTPUT ARCHITECTURE [OPTION]: builds the packages in a clean installation of a
# Debian release, and the programs too if PROGRAMS is empty. That system sees $TARGET, but not necessarily the caller's
# directories.
make_packages_in_system() {
  local version=$1 programs=$2 output=$3 work
  is_root || die "building in a clean Debian $version needs root: run it with sudo"
  if [ -z "$programs" ]; then
    use_toolchain
    command -v rustup >/dev/null || die "building in a clean Debian $version needs rustup: see https://rustup.rs"
  fi
  work=$(system_directory "$version")/packaging
  rm -rf "$work"
  mkdir -p "$work" "$output"
  [ -z "$programs" ] || cp "${PACKAGED_PROGRAMS[@]/#/$programs/}" "$work"
  [[ -z $programs || ! -d $programs/static ]] || cp -r "$programs/static" "$work"
  in_system "$version" ./scripts/package --output "$work" --arch "${@:4}" ${programs:+--programs "$work"} |
    sed --unbuffered -E '/^\/.*\.(deb|rpm)$/d'
  if [ -z "$programs" ]; then
    rm -rf "$TARGET/programs/$4"
    mkdir -p "$TARGET/programs"
    mv "$(system_directory "$version")/programs/$4" "$TARGET/programs/"
  fi
  publish_packages "$work" "$output" "$4"
}
