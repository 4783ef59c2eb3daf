#!/usr/bin/env bash
# Usage: build-release.sh PUBLIC-KEY OUTPUT PROGRAMS
# Builds an unsigned release. scripts/release runs this script in a user namespace.
set -euo pipefail
. scripts/lib/common.sh
. scripts/lib/package.sh
. scripts/lib/systems.sh
public_key=$1 output=$2 programs=$3 version=$(package_version)

# Nothing of an earlier build is reused. Outside the namespace, the user could not delete the installed systems.
mkdir -p "$(dirname "$output")"
TARGET=$(mktemp -d "$output.partial.XXXXXX")
trap 'rm -rf --one-file-system "$TARGET"' EXIT
chmod 755 "$TARGET"
export CARGO_TARGET_DIR=$TARGET
release=$TARGET/out

pool=$release/apt/pool/main
# All suites have the same packages. Hosts that installed an earlier release name their Debian release.
suites=(stable)
for debian in "${DEBIAN_VERSIONS[@]}"; do suites+=("$(debian_codename "$debian")"); done
for architecture in amd64 arm64; do
  built=$programs/$architecture
  [[ -n $programs && -d $built ]] || built=
  make_packages_in_system "${DEBIAN_VERSIONS[0]}" "$built" "$pool" "$architecture"
  [ "$architecture" != amd64 ] || static=${built:-$TARGET/programs/amd64}/static
  for suite in "${suites[@]}"; do
    index=$release/apt/dists/$suite/main/binary-$architecture
    mkdir -p "$index"
    (cd "$release/apt" && apt-ftparchive --arch "$architecture" packages pool) >"$index/Packages"
    gzip --keep --no-name "$index/Packages"
  done
done
mkdir "$release/rpm"
mv "$pool"/*.rpm "$release/rpm/"
./scripts/image --public-key "$public_key" --package "$pool"/holdfast_*_amd64.deb
mv "$TARGET/image/holdfast.system" "$release/"

say "writing the SBOMs"
python3 scripts/lib/sbom.py "$version" "$static" >"$release/holdfast.cdx.json"
python3 scripts/lib/sbom.py "$version" "$static" "$TARGET/image/system/root" >"$release/holdfast-appliance.cdx.json"
tar --create --gzip --owner=0 --group=0 --file "$release/holdfast-ansible.tar.gz" --directory appliance/dist ansible
install -m 644 "$public_key" "$release/release-keys.gpg"
mv --no-target-directory "$release" "$output"
