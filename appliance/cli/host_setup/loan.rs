//! Lends unused NICs to a test, and then puts the machine back as it was.
//!
//! The previous state is recorded with each change, so a preparation that fails halfway is undone
//! too.

mod interfaces;
#[cfg(test)]
mod tests;
mod users;

use super::in_use::link_name;
use super::network::output_of;
use super::nics::{self, DEVICES};
use super::{HostError, Step, hugepage_steps};
use crate::common::handover::User;
use crate::config::packet_memory::Demand;
use holdfast_dpdk_types::Device;
use interfaces::Interface;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};

/// The kernel's list of loaded modules, which begins with the latest one.
const MODULES: &str = "proc/modules";

/// Ports that nothing uses, and the changes that were made for them.
#[derive(Debug)]
pub(in crate::cli) struct Loan<'a> {
    root: &'a Path,
    nics: Vec<String>,
    steps: Vec<Step>,
    previous: Vec<Previous>,
    interfaces: Vec<Interface>,
    /// Keeps a second test from recording this test's changes as the machine's own state.
    _lock: Option<File>,
}

/// A part of the machine's state before the loan.
#[derive(Debug)]
enum Previous {
    /// The module was not loaded.
    Unloaded(String),
    Contents {
        file: PathBuf,
        text: String,
    },
    Driver {
        address: String,
        driver: Option<String>,
        forced: String,
    },
    Owner {
        file: PathBuf,
        uid: u32,
    },
}

impl<'a> Loan<'a> {
    /// Checks that nothing uses the ports. Changes nothing.
    pub(in crate::cli) fn plan(
        root: &'a Path,
        devices: &[Device],
        demand: &Demand<'_>,
    ) -> Result<Self, HostError> {
        let mut nics = demand.nics();
        nics.dedup();
        let lock = nics.first().and_then(|_| File::open(root.join(DEVICES)).ok());
        if lock.as_ref().is_some_and(|it| it.try_lock().is_err()) {
            let user = "another `holdfast host test-nic` is running".to_owned();
            return Err(HostError::Busy { port: nics.join(" or "), user });
        }

        let mut steps = hugepage_steps(demand.reservations(root), root);
        steps.extend(nics::binding_steps(root, &nics)?);
        // Network managers would read these files only after the test.
        steps.retain(|step| !matches!(step, Step::Configure { .. }));

        let mut interfaces = Vec::new();
        for nic in nics::with_neighbours(root, &nics)? {
            if let Some(user) = users::of_nic(root, &nic) {
                return Err(HostError::Busy { port: nic, user });
            }
            interfaces.extend(Interface::all_unused(root, &nic)?);
        }
        for name in devices.iter().filter_map(Device::interface) {
            interfaces.push(Interface::unused(root, name)?);
        }

        Ok(Self { root, nics, steps, previous: Vec::new(), interfaces, _lock: lock })
    }

    /// Returns whether a NIC has no IOMMU, so that DPDK needs more privileges.
    pub(in crate::cli) fn lacks_iommu(&self) -> bool {
        self.nics.iter().any(|nic| nics::lacks_iommu(self.root, nic))
    }

    /// Returns the command that installs firmware which a NIC lacks.
    pub(in crate::cli) fn firmware_remedy(&self) -> Option<String> {
        let is_missing = self.nics.iter().any(|nic| nics::lacks_firmware(self.root, nic));
        is_missing.then(|| nics::firmware_remedy(self.root))
    }

    /// Prepares the NICs for a DPDK process of `user`. Call [`Self::end`] even if this fails.
    pub(in crate::cli) fn begin(&mut self, user: User) -> Result<(), HostError> {
        for step in &self.steps {
            if matches!(step, Step::Load(_)) {
                // Even a failed `modprobe` may have loaded some of the module's dependencies.
                let modules = loaded_modules(self.root);
                let outcome = step.take(self.root);
                self.previous.extend(Previous::of_modules_added_to(&modules, self.root));
                outcome?;
            } else {
                self.previous.extend(Previous::before(step, self.root));
                step.take(self.root)?;
            }
        }

        for file in self.nics.iter().flat_map(|nic| users::vfio_files(self.root, nic)) {
            let Ok(uid) = fs::metadata(&file).map(|it| it.uid()) else { continue };
            let step = format!("chown {} {}", user.uid, file.display());
            chown(&file, Some(user.uid), None)
                .map_err(|source| HostError::Refused { step, source })?;
            self.previous.push(Previous::Owner { file, uid });
        }
        Ok(())
    }

    /// Undoes all changes, and describes those that could not be undone.
    pub(in crate::cli) fn end(self) -> Vec<String> {
        let undone = self.previous.iter().rev().map(|it| it.restore(self.root));
        let mut failures: Vec<_> = undone.filter_map(Result::err).collect();
        failures.extend(interfaces::restore(self.root, &self.interfaces));
        failures.iter().map(ToString::to_string).collect()
    }
}

impl Previous {
    /// Returns the state that a step is about to change.
    fn before(step: &Step, root: &Path) -> Option<Self> {
        let file = match step {
            Step::Write { file, .. } => file,
            Step::Load(_) | Step::Configure { .. } => return None,
        };

        // The files that unbind and probe are unreadable. They follow `driver_override`, whose
        // record covers them.
        let text = fs::read_to_string(root.join(file)).ok()?.trim().to_owned();
        if !file.ends_with("driver_override") {
            return Some(Self::Contents { file: file.clone(), text });
        }
        let nic = root.join(file.parent()?);
        Some(Self::Driver {
            address: nic.file_name()?.to_str()?.to_owned(),
            driver: link_name(&nic.join("driver")),
            forced: if text == "(null)" { "\n".to_owned() } else { text },
        })
    }

    /// Returns a record for each loaded module that `before` lacks, in the order of loading.
    fn of_modules_added_to(before: &[String], root: &Path) -> Vec<Self> {
        let added = loaded_modules(root).into_iter().filter(|module| !before.contains(module));
        added.map(Self::Unloaded).collect()
    }

    fn restore(&self, root: &Path) -> Result<(), HostError> {
        match self {
            Self::Unloaded(module) if !nics::is_loaded(root, module) => Ok(()),
            // `modprobe --remove` leaves some dependencies, and removes others that were loaded before.
            Self::Unloaded(module) => run("rmmod", &[module.as_str()]).map(drop),
            Self::Contents { file, text } => Step::write(file, text).take(root),
            Self::Driver { address, driver, forced } => {
                let nic = Path::new(DEVICES).join(address);
                Step::write(nic.join("driver_override"), forced).take(root)?;

                let current = link_name(&root.join(&nic).join("driver"));
                if current == *driver {
                    return Ok(());
                }
                let unbind = current.map(|_| nic.join("driver/unbind"));
                let bind =
                    driver.as_ref().map(|it| format!("sys/bus/pci/drivers/{it}/bind").into());
                unbind
                    .into_iter()
                    .chain(bind)
                    .try_for_each(|it| Step::write(it, address).take(root))
            }
            Self::Owner { file, uid } => chown(file, Some(*uid), None).map_err(|source| {
                HostError::Refused { step: format!("chown {uid} {}", file.display()), source }
            }),
        }
    }
}

/// Returns the loaded modules in the order of loading, in which each follows those that it needs.
fn loaded_modules(root: &Path) -> Vec<String> {
    let list = fs::read_to_string(root.join(MODULES)).unwrap_or_default();
    list.lines().rev().filter_map(|line| line.split(' ').next()).map(str::to_owned).collect()
}

fn run(program: &str, arguments: &[&str]) -> Result<String, HostError> {
    output_of(program, arguments).map_err(|source: io::Error| HostError::Refused {
        step: format!("{program} {}", arguments.join(" ")),
        source,
    })
}
