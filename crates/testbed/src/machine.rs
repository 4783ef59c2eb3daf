//! A member in a virtual machine: the appliance's disk image running under QEMU, with PCI NICs
//! behind an IOMMU.
//!
//! ```text
//!   scripts/image --> disk --> UEFI --> Debian --> holdfastd --vfio-pci--> NICs --> testbed
//!                                          ^
//!                                          ssh, over the management network
//! ```

mod monitor;
mod nic;
mod server;

pub use nic::{NicModel, Side};
pub use server::{OtherDisk, Server};

use crate::error::TestbedError;
use crate::member::Cluster;
use crate::namespace::Namespace;
use crate::process::{Process, finish, run};
use crate::testbed::Testbed;
use crate::topology::management_address;
use crate::wait::wait_until;
use nic::{Slot, slots};
use server::{UNPLUGGED, UNPLUGGED_SLOT};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The QEMU program, and the path of the UEFI firmware from Debian's package `ovmf`.
const EMULATOR: &str = "qemu-system-x86_64";
const FIRMWARE: &str = "/usr/share/ovmf/OVMF.fd";
/// The size of the virtual machine's disk. Like a real disk, the disk is larger than the image.
const DISK: &str = "8G";
/// The size of the disk that is used to copy files into the virtual machine.
const TRANSFER_DISK: &str = "512M";
/// The kernel options of the emulated machine. They disable CPU mitigations, which only slow an
/// emulated CPU down, trust the TSC, which is the host's, and disable systemd's watchdogs, whose
/// deadline a busy member can miss on half a host core.
const KERNEL: &str = "mitigations=off tsc=reliable systemd.service_watchdogs=no";
/// The file, beside the monitor's socket, with the output of a server's second serial port.
const SECOND_SERIAL_LOG: &str = "ttyS1.log";
/// The PCI slot of the management NIC.
const MANAGEMENT_SLOT: u8 = 2;
/// The timeout for waiting on the emulated virtual machine, which takes minutes to boot on half a
/// core.
const TIMEOUT: Duration = Duration::from_secs(600);

/// A running virtual machine, which is powered off on drop.
#[derive(Debug)]
pub struct Machine {
    process: Process,
    number: u8,
    key: PathBuf,
    transfer_disk: PathBuf,
    monitor: PathBuf,
    /// The QEMU command line.
    command: Vec<String>,
    slots: Vec<[Slot; 2]>,
}

impl Machine {
    /// Builds the disk image for member `number` and boots it in that member's place. `root` is
    /// the source tree, and `programs` is the directory of the Holdfast binaries. The VM has a
    /// pair of each NIC model in `nics`, and serves traffic through the first pair.
    ///
    /// # Errors
    /// Fails if the image cannot be built or QEMU does not start.
    pub fn start(
        testbed: &Testbed,
        cluster: &Cluster,
        number: u8,
        nics: &[NicModel],
        root: &Path,
        programs: &Path,
    ) -> Result<Self, TestbedError> {
        Self::start_with(testbed, cluster, number, nics, root, programs, None)
    }

    /// Builds the appliance's disk image and boots a virtual machine like [`Self::start`], with
    /// the additional hardware of `server`.
    ///
    /// # Errors
    /// Fails if the image cannot be built or changed, or QEMU does not start.
    pub fn start_with(
        testbed: &Testbed,
        cluster: &Cluster,
        number: u8,
        nics: &[NicModel],
        root: &Path,
        programs: &Path,
        server: Option<Server>,
    ) -> Result<Self, TestbedError> {
        let dir = testbed.dir(&format!("machine-{number}"));
        let slots = slots(nics);
        let [outside, inside] = addresses(&slots, None)?;
        cluster.configure_machine(testbed, number, [&outside, &inside], &dir)?;
        let key = testbed.dir("visitor");
        write_access(&dir, &key, number)?;
        let disks = testbed.dir("disks");
        let mut script = Command::new(root.join("scripts/image"));
        script.args(["--kernel", KERNEL, "--programs"]).arg(programs);
        let sector_bytes = server.map_or(Server::USUAL_SECTOR_BYTES, |it| it.sector_bytes);
        script.arg("--sector-size").arg(sector_bytes.to_string());
        script.arg("--output").arg(&disks).arg(&dir);
        if server.is_some() {
            let other = testbed.dir("other-machine");
            symlink(&dir, &other).map_err(|e| TestbedError::file("create", &other, e))?;
            script.arg(other);
        }
        finish("scripts/image", &mut script, None)?;
        let wires = slots.iter().flatten().map(|slot| (slot.side.name(), slot.tap_name()));
        testbed.topology.join_machine(number, &wires.collect::<Vec<_>>())?;
        let disk = disks.join(format!("machine-{number}.img"));
        if let Some(change) = server.and_then(|it| it.change) {
            run("sh", &["-ec", change, "sh", &disk.display().to_string()])?;
        }
        let transfer_disk = disks.join("stick");
        run("truncate", &["-s", DISK, &disk.display().to_string()])?;
        run("truncate", &["-s", TRANSFER_DISK, &transfer_disk.display().to_string()])?;
        let (console, monitor) = (dir.join("console.log"), dir.join("monitor"));
        let host = testbed.topology.member(number)?;
        let mut hardware = vec![server::boot_disk(&disk, sector_bytes)];
        let (other_disk, serial_log) =
            (disks.join("other-machine.img"), dir.join(SECOND_SERIAL_LOG));
        hardware.extend(server.map(|it| it.arguments(&other_disk, &serial_log)));
        let command = command_line(number, &hardware.join(" "), &transfer_disk, &monitor, &slots);
        let mut process = Process::start(host, EMULATOR, &console, &[], &command)?;
        if server.is_some() {
            // QEMU has no option for this, but its monitor answers long before Linux starts.
            let unplug = format!("set_link {UNPLUGGED} off");
            wait_until("the machine's monitor", TIMEOUT, || {
                process.expect_running()?;
                Ok(monitor::send_command(&monitor, &unplug).ok())
            })?;
        }
        Ok(Self { process, number, key, transfer_disk, monitor, command, slots })
    }

    /// Restarts the member on the NIC pair of model `nic`, with `mtu` if given.
    ///
    /// # Errors
    /// Fails if the machine has no such NICs or does not run the command.
    pub fn serve_through(
        &self,
        testbed: &Testbed,
        cluster: &Cluster,
        nic: NicModel,
        mtu: Option<u16>,
    ) -> Result<(), TestbedError> {
        let [outside, inside] = addresses(&self.slots, Some(nic))?;
        let text = cluster.machine_configuration(testbed, self.number, [&outside, &inside], mtu);
        let lending = self.pair(nic).filter(|_| nic.is_virtual_function());
        let lending: String = lending.map(|slot| slot.create_vf_script(self.number)).collect();
        self.serve_as(testbed, &text, &lending)
    }

    /// Restarts the VM's member on the NIC pair of model `nic`, with this number of queues on each
    /// side.
    ///
    /// # Errors
    /// Fails if the machine has no such NICs or does not run the command.
    pub fn serve_with_queues(
        &self,
        testbed: &Testbed,
        cluster: &Cluster,
        nic: NicModel,
        queues: u16,
    ) -> Result<(), TestbedError> {
        let [outside, inside] = addresses(&self.slots, Some(nic))?;
        let mut text =
            cluster.machine_configuration(testbed, self.number, [&outside, &inside], None);
        for table in ["[outside]\n", "[inside]\n"] {
            text = text.replace(table, &format!("{table}queues = {queues}\n"));
        }
        self.serve_as(testbed, &text, "")
    }

    /// Restarts the member with a bond of `nics` on each side, using the given DPDK bonding
    /// `options`.
    ///
    /// # Errors
    /// Fails if the machine has no such NICs or does not run the command.
    pub fn serve_through_bonds(
        &self,
        testbed: &Testbed,
        cluster: &Cluster,
        nics: [NicModel; 2],
        options: &str,
    ) -> Result<(), TestbedError> {
        let [first, second] = nics.map(|nic| addresses(&self.slots, Some(nic)));
        let (first, second) = (first?, second?);
        let bond = |side: usize| {
            let (first, second) = (&first[side], &second[side]);
            format!("net_bonding{side},{options},slave={first},slave={second}")
        };
        let (outside, inside) = (bond(0), bond(1));
        let text = cluster.machine_configuration(testbed, self.number, [&outside, &inside], None);
        self.serve_as(testbed, &text, "")
    }

    /// Restarts the cluster member in the virtual machine with `configuration`, after running the
    /// script `nics` to prepare the NICs.
    fn serve_as(
        &self,
        testbed: &Testbed,
        configuration: &str,
        nics: &str,
    ) -> Result<(), TestbedError> {
        // Start without blocking: the unit only counts as started once the member is healthy.
        let script = format!(
            "systemctl stop holdfastd; cat >/etc/holdfast/holdfast.toml <<'END'\n{configuration}\nEND\n\
             {nics}systemctl restart holdfast-host && systemctl --no-block start holdfastd"
        );
        self.run(testbed, &script).map(drop)
    }

    /// Connects or disconnects a NIC's virtual cable.
    ///
    /// # Errors
    /// Fails if QEMU rejects the command.
    pub fn plug(&self, nic: NicModel, side: Side, is_in: bool) -> Result<(), TestbedError> {
        let state = if is_in { "on" } else { "off" };
        let command = format!("set_link {} {state}", nic::tap_name(nic, side));
        monitor::send_command(&self.monitor, &command).map(drop)
    }

    /// Makes the virtual machine's SR-IOV physical functions reset the virtual functions of `nic`.
    ///
    /// # Errors
    /// Fails if the machine does not run the command.
    pub fn reset(&self, testbed: &Testbed, nic: NicModel) -> Result<(), TestbedError> {
        let scripts: Vec<String> = self.pair(nic).map(Slot::reset).collect();
        self.run(testbed, &scripts.join("; ")).map(drop)
    }

    /// Returns whether DPDK's driver has received an interrupt from `nic` since the member
    /// started.
    ///
    /// # Errors
    /// Fails if the machine does not respond.
    pub fn has_received_interrupt(
        &self,
        testbed: &Testbed,
        nic: NicModel,
    ) -> Result<bool, TestbedError> {
        let interrupts = self.run(testbed, "grep vfio /proc/interrupts || true")?;
        let addresses: Vec<String> = self.pair(nic).map(Slot::address).collect();
        let own = interrupts.lines().filter(|line| addresses.iter().any(|own| line.contains(own)));
        // The IRQ number is followed by one count per CPU.
        let came = |line: &str| {
            let counts = line.split_whitespace().skip(1).map_while(|word| word.parse::<u64>().ok());
            counts.sum::<u64>() > 0
        };
        Ok(own.into_iter().any(came))
    }

    /// Returns the PCI addresses of the outside and the inside NIC of a model.
    ///
    /// # Errors
    /// Fails if the machine has no such NICs.
    pub fn addresses(&self, nic: NicModel) -> Result<[String; 2], TestbedError> {
        addresses(&self.slots, Some(nic))
    }

    fn pair(&self, nic: NicModel) -> impl Iterator<Item = Slot> {
        self.slots.iter().flatten().copied().filter(move |slot| slot.model == nic)
    }

    /// Waits until the virtual machine accepts SSH logins.
    ///
    /// # Errors
    /// Fails on timeout, or if QEMU has exited.
    pub fn wait_until_up(&mut self, testbed: &Testbed) -> Result<(), TestbedError> {
        let up = wait_until("the machine to start", TIMEOUT, || {
            self.process.expect_running()?;
            Ok(self.run(testbed, "true").ok())
        });
        up.map(drop)
    }

    /// Runs a command on the machine over SSH and returns its output.
    ///
    /// # Errors
    /// Fails if the login or the command fails.
    pub fn run(&self, testbed: &Testbed, command: &str) -> Result<String, TestbedError> {
        let visitor: &Namespace = testbed.topology.member(self.number)?;
        let mut words = self.ssh_command();
        words.push(command.to_owned());
        visitor.run(&words.iter().map(String::as_str).collect::<Vec<_>>())
    }

    /// Checks the user and the capabilities of every thread of the daemon and the guardian, and that
    /// the daemon lacks the exception for NICs without an IOMMU, because this machine has one.
    ///
    /// # Errors
    /// Fails if one of these checks or the login fails.
    pub fn check_privileges(&self, testbed: &Testbed) -> Result<(), TestbedError> {
        let threads = include_str!("../../../scripts/lib/trial-threads.sh");
        let script = format!(
            "check() {{\n{threads}}}\n\
             check holdfastd holdfastd 1400\n\
             check holdfast-guardian holdfast-guardian 0\n\
             ! systemctl show --property=CapabilityBoundingSet holdfastd | grep cap_sys_admin >&2"
        );
        self.run(testbed, &script).map(drop)
    }

    /// Copies a file to the path `there` on the virtual machine. The copy goes through a second
    /// disk, because the emulated NIC is slow.
    ///
    /// # Errors
    /// Fails if the login fails or there is not enough space.
    pub fn send(&self, testbed: &Testbed, file: &Path, there: &str) -> Result<(), TestbedError> {
        const DEVICE: &str = "/dev/disk/by-id/virtio-stick";
        let write = |e| TestbedError::file("write", &self.transfer_disk, e);
        let mut transfer_disk =
            File::options().write(true).open(&self.transfer_disk).map_err(write)?;
        let length = File::open(file).and_then(|mut file| io::copy(&mut file, &mut transfer_disk));
        let length = length.map_err(write)?;
        // Flush the guest's cache of the disk's previous contents.
        let script = format!(
            "blockdev --flushbufs {DEVICE} && \
             dd if={DEVICE} of={there} bs=1M iflag=count_bytes count={length} status=none"
        );
        self.run(testbed, &script).map(drop)
    }

    /// Returns the SSH command line for logging in to the virtual machine.
    fn ssh_command(&self) -> Vec<String> {
        let words = format!("{} root@{}", self.ssh(), management_address(self.number));
        words.split(' ').map(str::to_owned).collect()
    }

    /// Returns the SSH command with the options needed to log in from the member's namespace. A
    /// login takes seconds on an emulated CPU, so sessions share one connection, which uses a
    /// hardware-accelerated cipher.
    pub fn ssh(&self) -> String {
        let key = self.key.display();
        format!(
            "ssh -i {key} -c aes128-gcm@openssh.com -o StrictHostKeyChecking=no \
             -o UserKnownHostsFile=/dev/null -o LogLevel=ERROR -o ConnectTimeout=30 \
             -o ControlMaster=auto -o ControlPath={key}.%h -o ControlPersist=600 \
             -o ServerAliveInterval=10 -o ServerAliveCountMax=6"
        )
    }

    /// Saves the VM's memory, powers it off, and resumes it from the snapshot with a new VM
    /// generation ID.
    ///
    /// # Errors
    /// Fails if QEMU rejects a command or cannot resume.
    pub fn restore_from_snapshot(&mut self, testbed: &Testbed) -> Result<(), TestbedError> {
        let memory = self.monitor.with_extension("memory");
        let file = memory.display();
        // Raise the bandwidth limit: most of the time is spent writing a gigabyte of memory.
        monitor::send_command(&self.monitor, "migrate_set_parameter max-bandwidth 4G")?;
        monitor::send_command(&self.monitor, &format!("migrate -d \"exec:cat >{file}\""))?;
        wait_until("the machine's memory to be stored", TIMEOUT, || {
            let output = monitor::send_command(&self.monitor, "info migrate")?;
            Ok(output.contains("status: completed").then_some(()))
        })?;
        self.process.kill_now();
        let mut words = self.command.clone();
        words.extend(["-incoming".to_owned(), format!("exec:cat {file}")]);
        let console = self.monitor.with_extension("console.log");
        let host = testbed.topology.member(self.number)?;
        self.process = Process::start(host, EMULATOR, &console, &[], &words)?;
        Ok(())
    }

    /// Powers the virtual machine off abruptly.
    pub fn power_off(mut self) {
        self.process.kill_now();
    }

    /// Returns the last lines of the virtual machine's console output.
    pub fn log_tail(&self, lines: usize) -> String {
        self.process.log_tail(lines)
    }

    /// Returns the output of the second serial port of a [`Server`].
    pub fn second_serial_output(&self) -> String {
        let output = fs::read(self.monitor.with_file_name(SECOND_SERIAL_LOG));
        String::from_utf8_lossy(&output.unwrap_or_default()).into_owned()
    }
}

/// Writes the virtual machine's management network configuration and its authorized SSH key.
fn write_access(dir: &Path, key: &Path, number: u8) -> Result<(), TestbedError> {
    let path = key.display().to_string();
    run("ssh-keygen", &["-q", "-t", "ed25519", "-N", "", "-f", &path])?;
    let public = key.with_extension("pub");
    let write = |e| TestbedError::file("write", dir, e);
    fs::copy(public, dir.join("authorized_keys")).map_err(write)?;
    let address = management_address(number);
    let own = format!("Path=pci-0000:00:{MANAGEMENT_SLOT:02x}.0*");
    let management = format!("[Match]\n{own}\n\n[Network]\nAddress={address}/24\n");
    fs::write(dir.join("10-management.network"), management).map_err(write)?;
    // Keep the kernel's network manager away from the other NICs. The NIC without a cable gets the
    // image's default settings.
    let unplugged = format!("pci-0000:00:{UNPLUGGED_SLOT:02x}.0*");
    let others = format!("[Match]\nType=ether\nPath=!{unplugged}\n\n[Link]\nUnmanaged=yes\n");
    fs::write(dir.join("20-others.network"), others).map_err(write)
}

/// Returns the PCI addresses of the NIC pair of model `nic`, or of the first pair.
fn addresses(slots: &[[Slot; 2]], nic: Option<NicModel>) -> Result<[String; 2], TestbedError> {
    let wanted = |pair: &&[Slot; 2]| nic.is_none_or(|nic| pair.iter().all(|s| s.model == nic));
    let pair = slots.iter().find(wanted).ok_or_else(|| TestbedError::Answer {
        program: EMULATOR.to_owned(),
        detail: format!("the machine has no card {nic:?}"),
    })?;
    Ok(pair.map(Slot::address))
}

/// Returns the QEMU command line: two CPUs (up to four), an IOMMU, the arguments in `hardware`, the
/// transfer disk and the NICs.
fn command_line(
    number: u8,
    hardware: &str,
    transfer_disk: &Path,
    monitor: &Path,
    slots: &[[Slot; 2]],
) -> Vec<String> {
    let (transfer_disk, monitor) = (transfer_disk.display(), monitor.display());
    let mut words = [
        EMULATOR.to_owned(),
        "-nodefaults -display none -serial stdio".to_owned(),
        format!("-monitor unix:{monitor},server,nowait"),
        // Disable ERMS and FSRM. They make the guest prefer byte-wise string copies, which are the
        // slowest to emulate.
        "-accel tcg,thread=multi -cpu max,vendor=GenuineIntel,erms=off,fsrm=off".to_owned(),
        "-smp 2,maxcpus=4 -m 1G".to_owned(),
        "-machine q35,kernel-irqchip=split -device intel-iommu,caching-mode=on".to_owned(),
        "-device vmgenid,guid=auto".to_owned(),
        // Map all NICs below 4 GiB, because QEMU maps virtual functions by the low 32 address bits
        // only. The firmware honours this option when it does not trust the CPU's address width, as
        // with this CPU vendor.
        format!("-bios {FIRMWARE} -fw_cfg name=opt/ovmf/X-PciMmio64Mb,string=0"),
        hardware.to_owned(),
        format!(
            "-drive file={transfer_disk},format=raw,if=none,id=stick,readonly=on \
             -device virtio-blk-pci,drive=stick,serial=stick,addr=1e"
        ),
        "-netdev tap,id=mgmt,ifname=mgmt-card,script=no,downscript=no".to_owned(),
        format!(
            "-device virtio-net-pci,netdev=mgmt,mac=02:68:66:00:{number:02x}:03,addr={MANAGEMENT_SLOT},\
             romfile=,disable-legacy=on,iommu_platform=on"
        ),
    ]
    .to_vec();
    words.extend(slots.iter().flatten().map(|slot| slot.arguments(number)));
    words.join(" ").split(' ').map(str::to_owned).collect()
}
