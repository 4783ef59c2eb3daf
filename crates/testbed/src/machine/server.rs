//! The hardware of an ordinary server that a tidy virtual machine lacks.

use std::path::Path;

/// The PCI slot of the boot disk. The slots on both sides of it are free for a second disk.
const BOOT_DISK_SLOT: u8 = 0x1c;
/// The PCI slot of the NIC without a cable.
pub(super) const UNPLUGGED_SLOT: u8 = 0x1a;
/// The QEMU netdev ID of that NIC.
pub(super) const UNPLUGGED: &str = "unplugged";

/// The place of a server's second disk on the PCI bus, relative to the boot disk.
#[derive(Debug, Clone, Copy)]
pub enum OtherDisk {
    /// Linux finds the second disk first.
    Before,
    /// Linux finds the boot disk first.
    After,
}

/// A machine with a NIC without a cable, a second serial port, and a second disk that holds another
/// image. The disks have the serial numbers `boot` and `other`.
#[derive(Debug, Clone, Copy)]
pub struct Server {
    /// The logical sector size of both disks.
    pub sector_bytes: u16,
    /// The place of the second disk.
    pub other_disk: OtherDisk,
    /// A shell script that changes the image of the boot disk, `$1`, before the first boot.
    pub change: Option<&'static str>,
}

impl Server {
    /// The sector size of most disks.
    pub const USUAL_SECTOR_BYTES: u16 = 512;

    /// Returns the QEMU arguments for the additional hardware.
    pub(super) fn arguments(self, other_image: &Path, serial_log: &Path) -> String {
        let slot = match self.other_disk {
            OtherDisk::Before => BOOT_DISK_SLOT - 1,
            OtherDisk::After => BOOT_DISK_SLOT + 1,
        };
        format!(
            "{} -serial file:{} -netdev hubport,id={UNPLUGGED},hubid=0 \
             -device virtio-net-pci,netdev={UNPLUGGED},addr={UNPLUGGED_SLOT:x},romfile=",
            disk("other", other_image, slot, self.sector_bytes),
            serial_log.display()
        )
    }
}

/// Returns the QEMU arguments for the disk from which the firmware boots.
pub(super) fn boot_disk(image: &Path, sector_bytes: u16) -> String {
    disk("boot", image, BOOT_DISK_SLOT, sector_bytes) + ",bootindex=0"
}

fn disk(name: &str, image: &Path, slot: u8, sector_bytes: u16) -> String {
    format!(
        "-drive file={},format=raw,if=none,id={name} \
         -device virtio-blk-pci,drive={name},serial={name},addr={slot:x},\
         logical_block_size={sector_bytes},physical_block_size={sector_bytes}",
        image.display()
    )
}
