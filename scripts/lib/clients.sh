# Clients that run beside the bed's own programs, from Debian's packages. Sourced after common.sh, never run.

# They are unpacked with what they need, and never installed: libreswan and strongSwan exclude each other, and NetworkManager
# would take over this machine's network.
CLIENT_PACKAGES=(libreswan openiked charon-cmd network-manager-strongswan)

# unpack_clients: puts them into $TARGET/clients, where hosts with a kernel of their own find them. What cannot be had is
# named by the rows that miss it.
unpack_clients() {
  local folder=$TARGET/clients archives=$TARGET/clients-archives state package top
  export HOLDFAST_CLIENT_PACKAGES=$folder
  has_apt || { say "the tests of VPN clients need these programs unpacked in $folder: ${CLIENT_PACKAGES[*]}"; return; }
  state="${CLIENT_PACKAGES[*]} $(dpkg-query -W -f '${Version}' libstrongswan)"
  [ "$(cat "$folder/unpacked" 2>/dev/null)" != "$state" ] || return 0
  is_root || return 0
  say "fetching ${CLIENT_PACKAGES[*]}, to be unpacked only"
  rm -rf "$folder" "$archives"
  mkdir -p "$folder"/usr/{bin,lib,sbin} "$archives/partial"
  fetch_clients "$archives" || { apt-get -q update && fetch_clients "$archives"; } || state=
  for package in "$archives"/*.deb; do
    [ ! -e "$package" ] || dpkg -x "$package" "$folder"
  done
  # Older packages have these beside /usr, where Debian has links.
  for top in bin lib sbin; do
    [ ! -d "$folder/$top" ] || { cp -a "$folder/$top/." "$folder/usr/$top/" && rm -r "${folder:?}/$top"; }
  done
  rm -r "$archives"
  printf '%s\n' "$state" >"$folder/unpacked"
}

# fetch_clients ARCHIVES: all packages, as far as they can be had; fails if one cannot.
fetch_clients() {
  local archives=$1 package status=0
  for package in "${CLIENT_PACKAGES[@]}"; do
    apt_install --download-only -o APT::Sandbox::User=root -o Dir::Cache::archives="$archives" "$package" >/dev/null ||
      status=1
  done
  return "$status"
}

# unpack_starter: puts strongSwan's reader of ipsec.conf, and the charon that it starts, into $TARGET/starter. Installed, they
# would add a second IKE service to this machine, and among the clients their `ipsec` command would replace libreswan's.
unpack_starter() {
  local folder=$TARGET/starter version package
  has_apt || { say "the test of the importer needs strongSwan's starter and charon unpacked in $folder"; return; }
  version=$(dpkg-query -W -f '${Version}' libstrongswan)
  [ "$(cat "$folder/unpacked" 2>/dev/null)" != "$version" ] || return 0
  rm -rf "$folder"
  mkdir -p "$folder"
  fetch_starter "$folder" "$version" || { apt-get -q update && fetch_starter "$folder" "$version"; } ||
    die "strongswan-starter $version cannot be downloaded: upgrade libstrongswan to the version that apt offers"
  for package in "$folder"/*.deb; do
    dpkg -x "$package" "$folder" && rm "$package"
  done
  printf '%s\n' "$version" >"$folder/unpacked"
}

# fetch_starter FOLDER VERSION: the plugin in these packages must have the version of the installed library.
fetch_starter() {
  (cd "$1" && apt-get -q download -o APT::Sandbox::User=root "strongswan-starter=$2" "strongswan-charon=$2" </dev/null >/dev/null)
}

# unpack_strongswan_6: puts a strongSwan that has ML-KEM, with its libraries, into $TARGET/strongswan-6.
# The strongSwan 6.0.1 of Debian 13 is built without ML-KEM.
unpack_strongswan_6() {
  local folder=$TARGET/strongswan-6
  local packages=charon-systemd,libcharon-extauth-plugins,libcharon-extra-plugins,libstrongswan-extra-plugins,libstrongswan-standard-plugins
  [ "$(cat "$folder/unpacked" 2>/dev/null)" != "$packages" ] || return 0
  has_apt || { [ -d "$folder" ] || say "the tests of ML-KEM need a system with strongSwan 6 unpacked in $folder"; return; }
  say "fetching strongSwan 6, to be unpacked only"
  bootstrap_debian "$folder.partial" forky --variant=extract --aptopt='Acquire::Check-Valid-Until "false"' \
    --include="$packages" ||
    { say "strongSwan 6 cannot be downloaded, so the tests of ML-KEM will fail"; return; }
  printf '%s\n' "$packages" >"$folder.partial/unpacked"
  rm -rf "$folder"
  mv "$folder.partial" "$folder"
}
