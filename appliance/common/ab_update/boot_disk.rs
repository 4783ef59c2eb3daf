//! Finds the partitions of the disk that holds the running system. Their labels are not enough,
//! because every disk with an appliance image has the same labels.

use super::SystemError;
use super::tools::run;
use serde::Deserialize;
use std::path::{Path, PathBuf};

/// The GPT label of the boot loader's partition.
pub(super) const START: &str = "holdfast-start";

const LSBLK_OPTIONS: [&str; 4] =
    ["--json", "--list", "--paths", "--output=NAME,PKNAME,PARTLABEL,PARTUUID,MOUNTPOINTS"];

#[derive(Debug, Deserialize)]
struct Listing {
    blockdevices: Vec<Device>,
}

/// A disk or a partition in the output of lsblk.
#[derive(Debug, Deserialize)]
struct Device {
    name: PathBuf,
    /// The disk that contains the partition.
    pkname: Option<PathBuf>,
    partlabel: Option<String>,
    partuuid: Option<String>,
    mountpoints: Vec<Option<String>>,
}

/// The disk from which the appliance booted.
#[derive(Debug)]
pub(crate) struct BootDisk {
    pub(super) path: PathBuf,
    /// The block devices of the whole machine.
    devices: Vec<Device>,
}

impl BootDisk {
    pub(crate) fn of_this_machine() -> Result<Self, SystemError> {
        Self::parse(&run("lsblk", &LSBLK_OPTIONS)?)
    }

    fn parse(json: &str) -> Result<Self, SystemError> {
        let listing: Listing = serde_json::from_str(json).map_err(|error| {
            SystemError::Program { name: "lsblk".to_owned(), detail: error.to_string() }
        })?;
        let devices = listing.blockdevices;

        let is_root = |it: &&Device| it.mountpoints.iter().flatten().any(|place| place == "/");
        let path = devices.iter().find(is_root).and_then(|root| root.pkname.clone());
        Ok(Self { path: path.ok_or(SystemError::NoAppliance)?, devices })
    }

    fn device(&self, label: &str) -> Option<&Device> {
        let mut own = self.devices.iter().filter(|it| it.pkname.as_ref() == Some(&self.path));
        own.find(|it| it.partlabel.as_deref() == Some(label))
    }

    /// Returns the device file of this disk's partition with a GPT label.
    pub(super) fn partition(&self, label: &str) -> Result<&Path, SystemError> {
        let device = self.device(label).map(|it| it.name.as_path());
        device.ok_or_else(|| SystemError::Disk(format!("the disk has no partition named {label}")))
    }

    /// Checks that the next boot can tell this disk from all others. The boot loader identifies the
    /// disk only by the UUID of its own partition, which a copy of the disk has too.
    pub(crate) fn check_unique(&self) -> Result<(), SystemError> {
        let Some(own) = self.device(START).filter(|it| it.partuuid.is_some()) else {
            return Ok(());
        };
        let others = self.devices.iter().filter(|it| it.name != own.name);
        let mut twins = others.filter(|it| it.partuuid == own.partuuid);
        match twins.find_map(|it| it.pkname.clone()) {
            Some(copy) => Err(SystemError::CopiedDisk { own: self.path.clone(), copy }),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// Returns lsblk's entries for a disk with the boot partition `uuid` and one system partition.
    fn disk(name: &str, uuid: &str, system: &str, mounted_at: Option<&str>) -> [Value; 3] {
        let partition = |number: u8, label: &str, place: Option<&str>| {
            json!({
                "name": format!("{name}{number}"), "pkname": name, "partlabel": label,
                "partuuid": format!("{uuid}-{number}"), "mountpoints": [place],
            })
        };
        let whole = json!({
            "name": name, "pkname": null, "partlabel": null, "partuuid": null, "mountpoints": [],
        });
        [whole, partition(1, START, None), partition(2, system, mounted_at)]
    }

    /// Returns the boot disk of a machine that runs from /dev/sdb, with the disks in both orders.
    fn beside(other_uuid: &str) -> [BootDisk; 2] {
        let own = disk("/dev/sdb", "own", "holdfast-system", Some("/"));
        let other = disk("/dev/sda", other_uuid, "holdfast-system-b", Some("/mnt"));
        [[own.clone(), other.clone()], [other, own]].map(|disks| {
            BootDisk::parse(&json!({ "blockdevices": disks.concat() }).to_string()).unwrap()
        })
    }

    #[test]
    fn appliance_upgrade_takes_no_partition_from_another_disk() {
        for disk in beside("other") {
            assert_eq!(disk.partition(START).unwrap(), Path::new("/dev/sdb1"));
            assert!(matches!(disk.partition("holdfast-system-b"), Err(SystemError::Disk(_))));
            disk.check_unique().unwrap();
        }
    }

    #[test]
    fn copy_of_the_appliances_boot_disk_is_reported() {
        for disk in beside("own") {
            let Err(SystemError::CopiedDisk { own, copy }) = disk.check_unique() else {
                panic!("the copy was not noticed");
            };
            assert_eq!([own, copy], ["/dev/sdb", "/dev/sda"].map(PathBuf::from));
        }
    }
}
