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
START_MB=128
# Debian's packages in the appliance, with all that its own package and the AWS hook need.
APPLIANCE_PACKAGES=(linux-image-amd64 systemd-sysv systemd-boot-efi systemd-timesyncd udev dbus kmod iproute2 procps
  openssh-server zstd fdisk libssl3 librte-meta-bus librte-meta-mempool librte-meta-net
  python3 ca-certificates systemd-resolved)
# What no appliance has any use for; half of what would be installed.
EXCLUDED=('/usr/share/doc/*' '/usr/share/man/*' '/usr/share/locale/*' '/usr/share/info/*'
  '/lib/modules/*/kernel/sound/*' '/lib/modules/*/kernel/drivers/gpu/*' '/lib/modules/*/kernel/drivers/media/*'
  '/lib/modules/*/kernel/drivers/net/wireless/*' '/lib/modules/*/kernel/drivers/staging/*')

# install_debian ROOT: Debian 12 as of today, once a day.
install_debian() {
  local root=$1 packages today
  packages=$(printf '%s\n' "${APPLIANCE_PACKAGES[@]}" | paste -sd,)
  today="$(date +%F) $packages"
  [ "$(cat "$root.made" 2>/dev/null)" != "$today" ] || return 0
  rm -rf "$root" "$root.made"
  mmdebstrap --quiet --variant=minbase --dpkgopt='force-unsafe-io' "${EXCLUDED[@]/#/--dpkgopt=path-exclude=}" \
    --essential-hook='cp -r appliance/dist/image/etc/initramfs-tools "$1/etc/"' \
    --include="$packages" bookworm "$root" "$(debian_sources)"
  printf '%s' "$today" >"$root.made"
}

# install_appliance ROOT PROGRAMS: what makes a Debian an appliance: the package that other machines install, too.
install_appliance() {
  local root=$1 programs=$2 packages=$1.packages
  cp -r appliance/dist/image/. "$root/"
  make_packages "$programs" "$packages" >/dev/null
  cp "$packages"/holdfast_*.deb "$root/holdfast.deb"
  # The link of an earlier image leads nowhere here, and the package would take it for a folder to make.
  rm -rf "$root/etc/holdfast"
  chroot "$root" dpkg --install /holdfast.deb >"$packages/log" 2>&1 ||
    { cat "$packages/log" >&2; die "the package could not be installed"; }
  rm "$root/holdfast.deb"
  # Whatever cards a machine has, the image is to start on it.
  install -D -m 644 appliance/dist/package/examples/cards-without-iommu.conf \
    "$root/etc/systemd/system/holdfastd.service.d/cards.conf"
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
    holdfast-trial systemd-networkd systemd-resolved systemd-timesyncd ssh
  # Nothing is updated, scrubbed or backed up on a system that is read-only.
  chroot "$root" systemctl --quiet mask apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer \
    e2scrub_all.timer e2scrub_reap.service
  chroot "$root" passwd --quiet --lock root
}

# pack_system SYSTEM FILE: the root folder with its kernel as one compressed file system, which an appliance can be
# upgraded with. appliance/common/ab_update/bundle.rs reads the last line.
pack_system() {
  local root=$1/root file=$2 length digest
  ln -f "$root"/boot/vmlinuz-* "$root/boot/vmlinuz"
  ln -f "$root"/boot/initrd.img-* "$root/boot/initrd.img"
  rm -f "$file"
  mksquashfs "$root" "$file" -comp zstd -Xcompression-level 6 -quiet -no-progress -no-xattrs -wildcards -e 'var/*'
  label_system "$file" "$(package_version)"
  [ "$(stat -c %s "$file")" -le $((SYSTEM_MB << 20)) ] || die "the system is larger than its $SYSTEM_MB MiB"
}

# label_system FILE VERSION: adds what tells an appliance that the file is a whole system.
label_system() {
  local length digest
  length=$(stat -c %s "$1")
  digest=$(sha256sum "$1" | cut -d' ' -f1)
  printf '\nholdfast-system 1 %s %s %s\n' "$2" "$length" "$digest" >>"$1"
}

# make_disk SYSTEM PROGRAMS MEMBER IMAGE: a disk for the member whose files are in the folder MEMBER, if any.
make_disk() {
  local system=$1 programs=$2 member=$3 image=$4 work
  say "$image"
  work=$(mktemp -d "$output/disk.XXXXXX")
  make_start "$work" "$system/root" "$programs" "$member"
  make_kept "$work" "$system/root" "$member"
  join_partitions "$image" "$work/start" "$output/holdfast.system" "$work/kept"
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
  mke2fs -q -t ext4 -d "$work/var" "$work/kept"
}

# make_start WORK ROOT PROGRAMS MEMBER: the partition a machine starts from.
make_start() {
  local work=$1 root=$2 programs=$3 member=$4 arguments= name file=$1/start
  if [ -n "$member" ]; then
    arguments=$("$programs/holdfast" host kernel-arguments --config "$member/holdfast.toml")
    name=$(basename "$member")
    [[ ! $name =~ ^[A-Za-z0-9-]+$ ]] || arguments+=" systemd.hostname=$name"
  fi
  printf '%s\n' 'default holdfast*' 'timeout 3' >"$work/loader.conf"
  printf '%s\n' "title Holdfast $(package_version)" 'sort-key holdfast' 'version 1' 'linux /holdfast/vmlinuz' 'initrd /holdfast/initrd.img' \
    "options root=PARTLABEL=holdfast-system rootfstype=squashfs ro quiet panic=5 gpt console=tty0 console=ttyS0,115200 \
systemd.machine_id=$(tr -d - </proc/sys/kernel/random/uuid) $arguments $kernel" >"$work/holdfast.conf"
  truncate -s "${START_MB}M" "$file"
  mkfs.vfat -F 32 -n HOLDFAST "$file" >/dev/null
  mmd -i "$file" ::EFI ::EFI/BOOT ::loader ::loader/entries ::holdfast
  mcopy -i "$file" "$root/usr/lib/systemd/boot/efi/systemd-bootx64.efi" ::EFI/BOOT/BOOTX64.EFI
  mcopy -i "$file" "$work/loader.conf" ::loader/loader.conf
  mcopy -i "$file" "$work/holdfast.conf" ::loader/entries/holdfast.conf
  mcopy -i "$file" "$root/boot/vmlinuz" "$root/boot/initrd.img" ::holdfast/
}

# join_partitions IMAGE START SYSTEM KEPT: one disk with a GUID partition table.
join_partitions() {
  local image=$1 at_mb=1 size_mb part table='label: gpt'
  local -A sizes=([$2]=$START_MB [$3]=$SYSTEM_MB [none]=$SYSTEM_MB [$4]=$KEPT_MB)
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
  sfdisk --quiet --wipe=never --wipe-partitions=never "$image" <<<"$table"
}
