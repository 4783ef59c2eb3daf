# shellcheck shell=bash
# Makes RPM packages from the files and scripts of the Debian packages. Sourced after common.sh, never run.

# rpmbuild finds the libraries by itself.
declare -gA RPM_RELATIONS=(
  [holdfast]=$'Requires: iproute, kmod, procps-ng, systemd-udev\nRecommends: ca-certificates\nConflicts: holdfast-witness'
  [holdfast-witness]=$'Requires: iproute\nConflicts: holdfast'
  [holdfast-target]='Requires: iproute, nftables'
)
declare -gA RPM_ARCHITECTURES=([amd64]=x86_64 [arm64]=aarch64)

# rpm_script FILE [COMMANDS]: prints a Debian maintainer script for a spec file, with the commands in place of debhelper's.
rpm_script() {
  [ ! -e "$1" ] || sed "1d; s/%/%%/g; s/deb-systemd-invoke/systemctl/; s@^#DEBHELPER#@${2:-}@" "$1"
}

# rpm_spec NAME VERSION: prints the spec file of a package. A script's argument counts the versions that will be installed.
rpm_spec() {
  local name=$1 control=debian/$1/DEBIAN/control
  cat <<END
Name: $name
Version: $2
Release: 1
License: Apache-2.0
$(sed -n 's/^Description:/Summary:/p; s/^Maintainer:/Packager:/p' "$control")
Requires(pre,post,preun,postun): coreutils, findutils, grep, sed, systemd
${RPM_RELATIONS[$name]}

%description
$(sed -n 's/^ \.\?//p' "$control")

%pre
if [ "\$1" = 1 ]; then set -- install; else set -- upgrade; fi
$(rpm_script "debian/$name.preinst")

%post
set -- configure
$(rpm_script "debian/$name.postinst" "systemd-sysusers $name.conf")

%preun
[ "\$1" = 0 ] || exit 0
set -- remove
$(rpm_script "debian/$name.prerm")

%postun
[ "\$1" = 0 ] || exit 0
set -- remove
$(rpm_script "debian/$name.postrm" "find /etc/systemd/system -name 'holdfast*' -xtype l -delete")
[ ! -d /run/systemd/system ] || systemctl daemon-reload || true

%files
%defattr(-,root,root,-)
END
  (cd "rpm/$name" && find . -type d -path '*holdfast*' -printf '%%dir "/%P"\n' -o ! -type d -printf '"/%P"\n') |
    sed 's|^"/etc/|%config(noreplace) &|; s|^".*copyright"$|%license &|' | LC_ALL=C sort
}

# make_rpms TREE VERSION ARCHITECTURE: writes the packages beside the tree in which dpkg-buildpackage has run.
make_rpms() (
  local name root
  cd "$1" || exit
  SOURCE_DATE_EPOCH=$(dpkg-parsechangelog --show-field Timestamp)
  export SOURCE_DATE_EPOCH LC_ALL=C TZ=UTC
  mkdir rpm
  for name in "${!RPM_RELATIONS[@]}"; do
    root=$PWD/rpm/$name
    cp -a "debian/$name" "$root"
    [ ! -d "$root/lib" ] || cp -a "$root/lib" "$root/usr/"
    [ ! -d "$root/usr/share/zsh" ] || mv "$root"/usr/share/zsh/{vendor-completions,site-functions}
    rm -rf "${root:?}"/{DEBIAN,lib}
    find "$root" -exec touch --no-dereference --date="@$SOURCE_DATE_EPOCH" {} +
    rpm_spec "$name" "$2" >"$root.spec"
    # Commands and procedures use the files in /usr/share/doc, so only the man pages may be left out as documentation.
    rpmbuild -bb --target "${RPM_ARCHITECTURES[$3]}-linux" --buildroot "$root" --dbpath "$PWD/rpm/database" \
      -D "_topdir $PWD/rpm" -D "_rpmdir $PWD/.." -D '_rpmfilename %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm' \
      -D '_buildhost holdfast.invalid' -D 'use_source_date_epoch_as_buildtime 1' -D '_build_id_links none' \
      -D '__docdir_path /usr/share/man' -D '_binary_payload w3.zstdio' -D '_binary_filedigest_algorithm 8' "$root.spec" || exit
  done
)
