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

for debian in "${DEBIAN_VERSIONS[@]}"; do
  codename=$(debian_codename "$debian")
  pool=$release/apt/pool/$codename index=$release/apt/dists/$codename/main/binary-amd64
  make_packages_in_system "$debian" "${programs:+$programs/$debian}" "$pool"
  mkdir -p "$index"
  (cd "$release/apt" && apt-ftparchive packages "pool/$codename") >"$index/Packages"
  gzip --keep --no-name "$index/Packages"
done
# The last pool is that of the newest Debian, which the appliance runs.
./scripts/image --public-key "$public_key" --package "$pool"/holdfast_*.deb
mv "$TARGET/image/holdfast.system" "$release/"

say "writing the SBOMs"
python3 scripts/lib/sbom.py "$version" >"$release/holdfast.cdx.json"
python3 scripts/lib/sbom.py "$version" "$TARGET/image/system/root" >"$release/holdfast-appliance.cdx.json"
tar --create --gzip --owner=0 --group=0 --file "$release/holdfast-ansible.tar.gz" --directory appliance/dist ansible
install -m 644 "$public_key" "$release/release-keys.gpg"
mv --no-target-directory "$release" "$output"
