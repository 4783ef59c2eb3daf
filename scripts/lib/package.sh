# Debian packages from programs that are built. Sourced, never run; after common.sh.

PACKAGE_PACKAGES=(debhelper dpkg-dev fakeroot git)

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

# The pages that earlier releases installed or named in messages, each with its current place.
MOVED_PAGES=(
  demo.md=contributing/demo.md develop.md=contributing/develop.md formats.md=contributing/formats.md
  guarantees.md=contributing/guarantees.md internals.md=contributing/internals.md releases.md=contributing/releases.md
  'health.md=failover.md#member-health' promises.md=contributing/guarantees.md takeover.md=failover.md
)

# copy_manual DIRECTORY: copies the manual with the repository's layout, so that its links and pictures keep working.
copy_manual() {
  local page
  mkdir -p "$1"
  cp -r --parents README.md LICENSE docs/* perf/README.md perf/results/* tests/compliance/* "$1"
  # A symbolic link would break the relative links of a page that is now in another directory.
  for page in "${MOVED_PAGES[@]}"; do
    echo "This page has moved to [${page#*=}](${page#*=})." >"$1/docs/${page%=*}"
  done
}

# make_packages PROGRAMS OUTPUT: prints what it made.
make_packages() {
  local programs=$1 output=$2 work version maintainer
  # The suffix makes apt replace the package when the host moves to the next Debian release.
  version=$(package_version)~$(host_system)
  say "building packages of version $version"
  mkdir -p "$output"
  work=$(mktemp -d "$output/build.XXXXXX")
  cp -r appliance/dist/package "$work/holdfast"
  (
    cd "$work/holdfast"
    mkdir programs man
    install -t programs "$programs"/{holdfastd,holdfast,holdfast-target,holdfast-witness}
  )
  cp -r appliance/dist/ansible "$work/holdfast/"
  copy_manual "$work/holdfast/manual"
  cp crates/config/src/example.toml "$work/holdfast/examples/holdfast.toml"
  cp crates/config/src/target-example.toml "$work/holdfast/examples/target.toml"
  "$programs/holdfast" manual "$work/holdfast/man" >/dev/null
  # The project publishes no packages, so their maintainer is whoever builds them.
  maintainer="${DEBFULLNAME:-Unnamed builder} <${DEBEMAIL:-nobody@holdfast.invalid}>"
  MAINTAINER=$maintainer awk '/^Maintainer:/ { $0 = "Maintainer: " ENVIRON["MAINTAINER"] } 1' \
    appliance/dist/package/debian/control >"$work/holdfast/debian/control"
  cat >"$work/holdfast/debian/changelog" <<EOF
holdfast ($version) $(host_codename); urgency=medium

  * The release notes are in docs/upgrade.md of the manual.

 -- $maintainer  $(commit_date)
EOF
  (cd "$work/holdfast" && dpkg-buildpackage --build=binary --no-sign --no-check-builddeps) >"$work/log" 2>&1 ||
    { tail -40 "$work/log" >&2; die "the packages could not be built"; }
  rm -f "$output"/holdfast*.deb
  mv "$work"/*.deb "$output/"
  rm -rf "$work"
  ls "$output"/*.deb
}

# make_packages_in_system VERSION PROGRAMS OUTPUT: builds the packages in a clean installation of a Debian release, and
# the programs too if PROGRAMS is empty. That system sees $TARGET, but not necessarily the caller's directories.
make_packages_in_system() {
  local version=$1 programs=$2 output=$3 work
  is_root || die "building for another Debian release needs root: run it with sudo"
  if [ -z "$programs" ]; then
    use_toolchain
    command -v rustup >/dev/null || die "building for another Debian release needs rustup: see https://rustup.rs"
  fi
  work=$(system_directory "$version")/packaging
  rm -rf "$work"
  mkdir -p "$work" "$output"
  [ -z "$programs" ] || cp "$programs"/{holdfastd,holdfast,holdfast-target,holdfast-witness} "$work"
  in_system "$version" ./scripts/package --output "$work" ${programs:+--programs "$work"} | sed '/^\/.*\.deb$/d'
  rm -f "$output"/holdfast*.deb
  mv "$work"/*.deb "$output/"
  rm -rf "$work"
  ls "$output"/*.deb
}
