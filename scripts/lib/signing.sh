# shellcheck shell=bash
# Signs release files with the builder's OpenPGP key. Sourced after scripts/lib/common.sh, never run.
# The key stays in GnuPG, so a passphrase, a smart card and GNUPGHOME work as usual.

# The size of the signature block in a system image. appliance/common/ab_update/bundle.rs describes the format.
SIGNATURE_BYTES=4096

# sign KEY GPG-ARGUMENT...: runs gpg to make an ASCII-armored signature.
sign() {
  gpg --quiet --yes --local-user "$1" --digest-algo SHA512 --armor "${@:2}"
}

# check_key_name KEY: fails unless KEY names exactly one key.
check_key_name() {
  local count
  install_packages gpg gpg-agent gpgv
  count=$(gpg --with-colons --list-keys -- "$1" 2>/dev/null | grep -c '^pub:') || true
  [ "$count" = 1 ] ||
    die "\"$1\" matches $count keys in ${GNUPGHOME:-$HOME/.gnupg}; give a fingerprint from \`gpg --list-secret-keys\` (see docs/contributing/releases.md)"
}

# check_key KEY: fails unless the key can make signatures that apt and appliances accept.
check_key() {
  local signature keyring status=0
  check_key_name "$1"
  # GnuPG asks for a passphrase on this terminal.
  if [ -t 0 ]; then export GPG_TTY=${GPG_TTY:-$(tty)}; fi
  signature=$(sign "$1" --detach-sign </dev/null) ||
    die "the key $1 cannot sign; check that its secret part is available, and that it is neither expired nor revoked"
  # An appliance that got a key with a weak self-signature would refuse every later upgrade.
  keyring=$(mktemp)
  export_key "$1" "$keyring"
  gpgv --weak-digest=SHA1 --weak-digest=RIPEMD160 --keyring "$keyring" - /dev/null <<<"$signature" 2>/dev/null || status=$?
  rm "$keyring"
  [ "$status" = 0 ] ||
    die "apt and appliances would refuse the key $1, probably for a SHA-1 self-signature; create a new key (see docs/contributing/releases.md)"
}

# fingerprints FILE: prints the fingerprints of the keys and subkeys in a keyring.
fingerprints() { gpg --quiet --with-colons --show-keys -- "$1" | awk -F: '$1 == "fpr" { print $10 }'; }

# check_public_key FILE: fails unless the file is a keyring that an appliance can read and that may be published.
check_public_key() {
  local kinds
  install_packages gpg
  kinds=$(gpg --quiet --weak-digest=SHA1 --with-colons --show-keys -- "$1" | cut -d: -f1) || kinds=''
  if [[ $kinds != *pub* || $kinds == *sec* ]] || grep -qe '-----BEGIN PGP' "$1"; then
    die "$1 must hold only public keys, in binary format and without SHA-1 self-signatures: write it with \`gpg --export KEY\`"
  fi
}

# export_key KEY FILE: writes the public key as a keyring for apt, gpgv and the appliance.
export_key() {
  # Earlier self-signatures stay, because Debian 13's apt needs one that is older than the release.
  gpg --no-armor --export -- "$1" >"$2"
  chmod 644 "$2"
}

# label_system FILE VERSION: appends the trailer line that marks a file as a complete system image.
label_system() {
  local length digest
  length=$(stat -c %s "$1")
  digest=$(sha256sum <"$1" | cut -d' ' -f1)
  printf '\nholdfast-system 1 %s %s %s\n' "$2" "$length" "$digest" >>"$1"
}

# sign_system KEY FILE: inserts a signature before the trailer of a system image. An earlier signature becomes padding.
sign_system() {
  local key=$1 file=$2 trailer pattern='^holdfast-system 1 ([^ ]+) ([0-9]+) ([0-9a-f]+)$' version length digest signature
  [ -f "$file" ] || die "$file does not exist"
  trailer=$(tail -c 256 "$file" | tail -n 1 | tr -d '\0')
  [[ $trailer =~ $pattern ]] || die "$file is not a system image; give the holdfast.system that scripts/image builds"
  version=${BASH_REMATCH[1]} length=${BASH_REMATCH[2]} digest=${BASH_REMATCH[3]}
  [ "$(head -c "$length" "$file" | sha256sum)" = "$digest  -" ] || die "$file is corrupt; build or copy it again"
  signature=$(sign "$key" --detach-sign <<<"$trailer")
  [ ${#signature} -lt "$SIGNATURE_BYTES" ] || die "the signature exceeds $SIGNATURE_BYTES bytes; use an Ed25519 or RSA key"
  {
    head -c "$length" "$file"
    printf "%-${SIGNATURE_BYTES}s" "$signature"$'\n'
  } >"$file.new"
  label_system "$file.new" "$version"
  mv "$file.new" "$file"
}

# sign_suite KEY DIRECTORY DAYS: signs the index of one suite of an apt repository. The index expires, so that a mirror
# cannot withhold a later release for ever.
sign_suite() {
  local index fields=(Origin=Holdfast Label=Holdfast "Suite=${2##*/}" "Codename=${2##*/}" 'Architectures=amd64 arm64'
    Components=main "ValidTime=$(($3 * 24 * 3600))")
  # An earlier index would be listed in the new one.
  rm -f "$2"/{Release,InRelease,Release.gpg}
  index=$(apt-ftparchive "${fields[@]/#/-oAPT::FTPArchive::Release::}" release "$2")
  printf '%s\n' "$index" >"$2/Release"
  sign "$1" --output "$2/InRelease" --clearsign "$2/Release"
  sign "$1" --output "$2/Release.gpg" --detach-sign "$2/Release"
}

# sign_release KEY DIRECTORY DAYS: signs the result of a build, or renews its signatures.
sign_release() (
  local suite sums foreign
  install_packages apt-utils
  cd "$2" || exit
  [[ -d apt/dists && -f release-keys.gpg ]] || die "$2 is not a release; give the directory that scripts/release has built"
  # Through a link, the builder could make the signer publish or overwrite the signer's own files.
  foreign=$(find . \( ! -type f ! -type d -o ! -user "$(id -u)" \) -print -quit)
  [ -z "$foreign" ] || die "$2/${foreign#./} is a link or belongs to another user; sign your own copy of the release, without links"
  sign "$1" --detach-sign </dev/null | gpgv --keyring ./release-keys.gpg - /dev/null 2>/dev/null ||
    die "the release was built for another key than $1; build it again with that public key"
  for suite in apt/dists/*; do sign_suite "$1" "$suite" "$3"; done
  sign_system "$1" holdfast.system
  export_key "$1" release-keys.gpg
  sums=$(find . -type f ! -name 'SHA256SUMS*' -printf '%P\0' | sort -z | xargs -0 sha256sum --)
  printf '%s\n' "$sums" >SHA256SUMS
  sign "$1" --detach-sign SHA256SUMS
)
