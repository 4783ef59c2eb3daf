# What an appliance's disk is made of. Sourced, never run; after common.sh.
# Everything is put together from files: no loop device, no mount.
#
#   start    systemd-boot, the kernel and its first files     UEFI reads it
#   system   Debian with Holdfast, compressed                 read-only
#   system-b the next release: `holdfast system upgrade`      empty at first
#   kept     /var, with /etc/holdfast in it                   grows to the end of the disk

# Of the partition that is kept, before it grows: configuration, the replicated log, the journal.
KEPT_MB=1024
# Of each system. An appliance of 0.1 had one partition of twice the size, which becomes two of these.
SYSTEM_MB=256
# By sector size. FAT32 needs at least 65525 clusters, and a cluster is at least a sector.
declare -A START_MB=([512]=128 [4096]=264)
# The limit for a kernel with its initrd. During an upgrade, the boot partition holds two and a temporary copy.
KERNEL_MB=41
APPLIANCE_DEBIAN=${DEBIAN_VERSIONS[-1]}
# Firmware for NICs, and CPU microcode. Their licences must accompany them.
FIRMWARE_PACKAGES=(firmware-intel-misc firmware-bnx2 firmware-bnx2x firmware-qlogic firmware-realtek firmware-misc-nonfree
  intel-microcode amd64-microcode)
# The directories of /usr/lib/firmware that the system keeps. The rest is for wireless, video and the like, or is microcode,
# which only the initrd needs.
FIRMWARE=(intel e100 bnx2 bnx2x tigon qed cxgb3 cxgb4 rtl_nic)
# Debian's packages in the appliance, with all that its own package and the AWS hook need.
APPLIANCE_PACKAGES=(linux-image-amd64 systemd-sysv systemd-boot-efi systemd-timesyncd udev dbus kmod iproute2 procps
  openssh-server zstd fdisk libnl-route-3-200 libnuma1
  python3 ca-certificates systemd-resolved systemd-repart e2fsprogs util-linux-extra linux-sysctl-defaults
  gpgv nftables rsyslog rsyslog-openssl ethtool "${FIRMWARE_PACKAGES[@]}")
# What no appliance has any use for; half of what would be installed.
EXCLUDED=('/usr/share/doc/*' '/usr/share/man/*' '/usr/share/locale/*' '/usr/share/info/*'
  '/usr/lib/modules/*/kernel/sound/*' '/usr/lib/modules/*/kernel/drivers/gpu/*' '/usr/lib/modules/*/kernel/drivers/media/*'
  '/usr/lib/modules/*/kernel/drivers/net/wireless/*' '/usr/lib/modules/*/kernel/drivers/staging/*')
INCLUDED=("${FIRMWARE_PACKAGES[@]/#//usr/share/doc/}")
INCLUDED=("${INCLUDED[@]/%/*}")
# The kernel modules that the table of NICs in docs/install.md needs.
NIC_MODULES=(vfio-pci virtio_net e1000e igb igbvf vmxnet3 ixgbe ixgbevf i40e iavf ice bnxt_en mlx5_core mlx5_ib ib_uverbs)

# install_debian ROOT: Debian as of today, once a day.
install_debian() {
  daily_debian "$1" "$APPLIANCE_DEBIAN" "${EXCLUDED[@]/#/--dpkgopt=path-exclude=}" "${INCLUDED[@]/#/--dpkgopt=path-include=}" \
    --setup-hook='find "$1"/etc/apt/sources.list* -type f -exec sed -i "/non-free-firmware/!s/ main\b/& non-free-firmware/" {} +' \
    --essential-hook='mkdir -p "$1/etc/initramfs-tools"; cp -r appliance/dist/image/etc/initramfs-tools/conf.d "$1/etc/initramfs-tools/"' --include="${APPLIANCE_PACKAGES[*]}"
  check_nic_support "$1"
}

# check_nic_support ROOT: fails if a supported NIC could not start. Nobody can add a file to a running appliance.
check_nic_support() {
  local root=$1 module directory
  for module in "${NIC_MODULES[@]}"; do
    [ -n "$(find "$root/usr/lib/modules" -name "$module.ko*")" ] || die "the appliance lacks the kernel module $module"
  done
  for directory in "${FIRMWARE[@]}"; do
    [ -n "$(find "$root/usr/lib/firmware/$directory" -type f)" ] || die "the appliance lacks the firmware in $directory"
  done
  # DPDK reads only this name, and no compressed file. The name may be an absolute link.
  chroot "$root" test -s /lib/firmware/intel/ice/ddp/ice.pkg || die "the appliance lacks ice.pkg, which an Intel E810 needs"
}

# install_appliance ROOT PACKAGE KEYRING: what makes a Debian an appliance: the package that other machines install, too.
install_appliance() {
  local root=$1 package=$2 keyring=$3
  # Keeps systemd's tools from warning that ROOT has no /proc.
  local -x SYSTEMD_LOG_LEVEL=err
  cp -r appliance/dist/image/. "$root/"
  cp "$package" "$root/holdfast.deb"
  # The link of an earlier image leads nowhere here, and the package would take it for a folder to make.
  rm -rf "$root/etc/holdfast"
  chroot "$root" systemd-sysusers /usr/share/holdfast/users.conf
  chroot "$root" dpkg --install /holdfast.deb >"$root.log" 2>&1 ||
    { cat "$root.log" >&2; die "the package could not be installed"; }
  rm "$root/holdfast.deb"
  ! grep -h ^holdfast "$root"/etc/{passwd,group} | grep -v '^[^:]*:x:7[0-9][0-9]:' ||
    die "these users or groups have no fixed ID: add them to appliance/dist/image/usr/share/holdfast/users.conf"
  # ROOT is reused, and must not keep the key of an earlier build.
  rm -f "$root/usr/share/holdfast/release-keys.gpg"
  [ -z "$keyring" ] || install -m 644 "$keyring" "$root/usr/share/holdfast/release-keys.gpg"
  # holdfast-appliance.service enables this drop-in if a port needs it.
  install -m 644 -t "$root/usr/share/holdfast" appliance/dist/package/examples/cards-without-iommu.conf
  ln -sf /usr/share/holdfast/shared-interface.conf "$root/etc/systemd/system/holdfastd.service.d/"
  echo holdfast >"$root/etc/hostname"
  # A link to a folder would be made inside the one that the package made.
  rm -rf "$root/etc/holdfast"
  ln -s ../var/holdfast "$root/etc/holdfast"
  # /etc is read-only, so the settings of the other services are kept in /var too.
  ln -sfn ../../var/holdfast/guardian.env "$root/etc/default/holdfast-guardian"
  ln -sfn ../../var/holdfast/exporter.env "$root/etc/default/holdfast-exporter"
  ln -sfn ../var/holdfast-exporter "$root/etc/holdfast-exporter"
  ln -sfn ../run/systemd/resolve/stub-resolv.conf "$root/etc/resolv.conf"
  # The package has it in /usr/share/doc, which the image leaves out.
  install -D -m 755 -t "$root/usr/share/holdfast" appliance/dist/package/examples/move-address-aws
  # Each machine makes its own keys, and has its id from the disk it starts from.
  rm -f "$root"/etc/ssh/ssh_host_*
  : >"$root/etc/machine-id"
  chroot "$root" systemctl --quiet enable holdfast-host holdfastd holdfast-guardian holdfast-exporter holdfast-hooks \
    holdfast-appliance holdfast-trial holdfast-journal-size holdfast-syslog systemd-networkd systemd-resolved systemd-timesyncd ssh
  # Nothing is updated, scrubbed or backed up on a system that is read-only.
  chroot "$root" systemctl --quiet mask apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer \
    e2scrub_all.timer e2scrub_reap.service
  # holdfast-syslog runs rsyslog on request. Debian's own unit would fill /var with a second copy of the journal.
  rm -f "$root"/etc/systemd/system/{syslog.service,multi-user.target.wants/rsyslog.service}
  chroot "$root" systemctl --quiet mask rsyslog.service
  # Debian's unit would flush the packet filter.
  chroot "$root" systemctl --quiet mask nftables.service
  # This generator would also offer SSH to a hypervisor, over AF_VSOCK.
  mkdir -p "$root/etc/systemd/system-generators"
  ln -sfn /dev/null "$root/etc/systemd/system-generators/systemd-ssh-generator"
  chroot "$root" passwd --quiet --lock root
  make_initrd "$root"
}

# make_initrd ROOT: rebuilds the initrd with the appliance's own files and the CPU microcode.
make_initrd() {
  local root=$1 files file
  chroot "$root" update-initramfs -u >"$root.log" 2>&1 || { cat "$root.log" >&2; die "the initrd could not be built"; }
  # The hooks of the microcode packages ignore their own failures.
  files=$(chroot "$root" sh -c 'lsinitramfs /boot/initrd.img-*')
  for file in GenuineIntel.bin AuthenticAMD.bin local-top/holdfast; do
    [[ $files == *"/$file"* ]] || die "the initrd lacks $file; see $root.log"
  done
}

# pack_system SYSTEM FILE: the root folder with its kernel as one compressed file system, which an appliance can be
# upgraded with. appliance/common/ab_update/bundle.rs reads the last line.
pack_system() {
  local root=$1/root file=$2 length digest
  ln -f "$root"/boot/vmlinuz-* "$root/boot/vmlinuz"
  ln -f "$root"/boot/initrd.img-* "$root/boot/initrd.img"
  [ "$(cat "$root"/boot/{vmlinuz,initrd.img} | wc -c)" -le $((KERNEL_MB << 20)) ] ||
    die "the kernel and its initrd are larger than $KERNEL_MB MiB, so an upgrade could overflow the boot partition"
  rm -f "$file"
  # systemd-resolved starts before /var is mounted, and its sandbox needs /var/tmp as a mount point.
  mksquashfs "$root" "$file" -comp zstd -Xcompression-level 6 -quiet -no-progress -no-xattrs \
    -p 'var/tmp d 1777 0 0' -wildcards -e 'var/*' "usr/lib/firmware/!($(IFS='|'; echo "${FIRMWARE[*]}"))" 'usr/lib/firmware/intel/!(ice)'
  label_system "$file" "$version"
  [ "$(stat -c %s "$file")" -le $(((SYSTEM_MB << 20) - SIGNATURE_BYTES)) ] || die "the system is larger than its $SYSTEM_MB MiB"
}

# make_disk SYSTEM MEMBER IMAGE: a disk for the member whose files are in the folder MEMBER, if any.
make_disk() {
  local system=$1 member=$2 image=$3 work
  say "$image"
  work=$(mktemp -d "$output/disk.XXXXXX")
  make_start "$work" "$system/root" "$member"
  make_kept "$work" "$system/root" "$member"
  join_partitions "$image" "$work/start" "$output/holdfast.system" "$work/kept" "$system/root"
  rm -rf "$work"
}

# make_kept WORK ROOT MEMBER: /var, with what a member has of its own.
make_kept() {
  local work=$1 root=$2 member=$3
  cp -a "$root/var" "$work/var"
  rm -rf "$work"/var/cache/* "$work"/var/lib/apt/lists/* "$work"/var/log/*
  mkdir -p "$work"/var/{holdfast,log/journal}
  [ -z "$member" ] || cp -r "$member/." "$work/var/holdfast/"
  chown -R root:root "$work/var/holdfast"
  chmod -R go= "$work/var/holdfast"
  truncate -s "${KEPT_MB}M" "$work/kept"
  # With blocks kept for root, the daemon could not use the space that it frees from its reserve on a full disk.
  mke2fs -q -t ext4 -b 4096 -m 0 -d "$work/var" "$work/kept"
}

# run_from ROOT PROGRAM ARGUMENT...: runs one of the appliance's programs, for which this machine's C library may be too old.
run_from() {
  local libraries=$1/usr/lib/x86_64-linux-gnu
  "$libraries/ld-linux-x86-64.so.2" --library-path "$libraries" "$1$2" "${@:3}"
}

# make_start WORK ROOT MEMBER: the partition a machine starts from.
make_start() {
  local work=$1 root=$2 member=$3 arguments= name file=$1/start serial=console=ttyS0,115200
  # Linux uses only the first serial console.
  [[ $kernel != *console=ttyS* ]] || serial=
  if [ -n "$member" ]; then
    arguments=$(run_from "$root" /usr/bin/holdfast host kernel-arguments --config "$member/holdfast.toml")
    name=$(basename "$member")
    [[ ! $name =~ ^[A-Za-z0-9-]+$ ]] || arguments+=" systemd.hostname=$name"
  fi
  printf '%s\n' 'default holdfast*' 'timeout 3' >"$work/loader.conf"
  printf '%s\n' "title Holdfast $version" 'sort-key holdfast' 'version 1' 'linux /holdfast/vmlinuz' 'initrd /holdfast/initrd.img' \
    "options root=PARTLABEL=holdfast-system rootfstype=squashfs ro quiet panic=5 gpt console=tty0 $serial \
systemd.machine_id=$(tr -d - </proc/sys/kernel/random/uuid) $arguments $kernel" >"$work/holdfast.conf"
  truncate -s "${START_MB[$sector_size]}M" "$file"
  mkfs.vfat -F 32 -S "$sector_size" -s 1 -n HOLDFAST "$file" >/dev/null
  mmd -i "$file" ::EFI ::EFI/BOOT ::loader ::loader/entries ::holdfast
  mcopy -i "$file" "$root/usr/lib/systemd/boot/efi/systemd-bootx64.efi" ::EFI/BOOT/BOOTX64.EFI
  mcopy -i "$file" "$work/loader.conf" ::loader/loader.conf
  mcopy -i "$file" "$work/holdfast.conf" ::loader/entries/holdfast.conf
  mcopy -i "$file" "$root/boot/vmlinuz" "$root/boot/initrd.img" ::holdfast/
}

# join_partitions IMAGE START SYSTEM KEPT ROOT: one disk with a GUID partition table. The table is for one sector size,
# because systemd-repart refuses a disk that has tables for both.
join_partitions() {
  local image=$1 at_mb=1 size_mb part table='label: gpt'
  local -A sizes=([$2]=${START_MB[$sector_size]} [$3]=$SYSTEM_MB [none]=$SYSTEM_MB [$4]=$KEPT_MB)
  local -A labels=([$2]=holdfast-start [$3]=holdfast-system [none]=holdfast-system-b [$4]=holdfast-kept)
  local -A types=([$2]=uefi [$3]=linux [none]=linux [$4]=4D21B016-B534-45C2-A9FB-5C16E091FD2D)
  rm -f "$image"
  # A member's keys are in it.
  install -m 600 /dev/null "$image"
  for part in "$2" "$3" none "$4"; do
    size_mb=${sizes[$part]}
    table+=$'\n'"start=${at_mb}MiB, size=${size_mb}MiB, type=${types[$part]}, name=${labels[$part]}"
    if [ "$part" != none ]; then
      [ "$(stat -c %s "$part")" -le $((size_mb << 20)) ] || die "$part is larger than its $size_mb MiB"
      dd if="$part" of="$image" bs=1M seek="$at_mb" conv=notrunc,sparse status=none
    fi
    at_mb=$((at_mb + size_mb))
  done
  truncate -s "$((at_mb + 1))M" "$image"
  # The sfdisk of Debian 12 lacks --sector-size.
  run_from "$5" /usr/sbin/sfdisk --sector-size "$sector_size" --quiet --wipe=never --wipe-partitions=never "$image" <<<"$table"
}
