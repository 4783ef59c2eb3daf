# shellcheck shell=bash
# Prepares and runs the tests in tests/ansible. Sourced after common.sh, package.sh and trial.sh, never run.

# try_in_lab PROGRAMS SCRIPT
try_in_lab() {
  local work=$TARGET/ansible package
  install_packages "${PACKAGE_PACKAGES[@]}" "${TRIAL_PACKAGES[@]}" "${BED_PACKAGES[@]}" \
    ansible-core apt-utils gpg gpg-agent jq openssh-client
  rm -rf "$work/packages"
  mkdir -p "$work/packages"
  TRIAL_DEBIAN=$TRIAL_DEBIAN,python3 trial_debian "$work/root"
  make_packages "$1" "$work/packages/old"
  for package in "$work"/packages/old/*.deb; do later_version "$package" "$work/packages/new"; done
  # The namespaces take every process, mount and interface of the test with them when it ends.
  unshare --net --mount --pid --mount-proc --kill-child "tests/ansible/$2" "$work" "$1"
}
