//! The emulated NIC models for which DPDK has a driver.
//!
//! A machine has a pair of each requested model, one NIC for each side. Every NIC has its own PCI
//! Express root port.

use crate::topology::machine_mac;

/// A NIC model that QEMU emulates for the hardware tests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NicModel {
    /// The paravirtual NIC of KVM.
    Virtio,
    /// The emulated Intel 82574L NIC (driver e1000e).
    E1000e,
    /// The paravirtual NIC of VMware.
    Vmxnet3,
    /// The emulated Intel 82576 NIC (driver igb).
    Igb,
    /// An SR-IOV virtual function of an Intel 82576, whose physical function stays with the kernel.
    Igbvf,
}

impl NicModel {
    /// All NIC models that the hardware tests emulate in QEMU.
    pub const ALL: [Self; 5] = [Self::Virtio, Self::E1000e, Self::Vmxnet3, Self::Igb, Self::Igbvf];

    /// Returns the name of the emulated NIC model's Linux driver.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Virtio => "virtio",
            Self::E1000e => "e1000e",
            Self::Vmxnet3 => "vmxnet3",
            Self::Igb => "igb",
            Self::Igbvf => "igbvf",
        }
    }

    /// Returns whether the NIC is a virtual function, which the physical function's driver can
    /// reset.
    pub const fn is_virtual_function(self) -> bool {
        matches!(self, Self::Igbvf)
    }

    /// Returns the QEMU device name, with the options needed behind an IOMMU.
    const fn model(self) -> &'static str {
        match self {
            Self::Virtio => "virtio-net-pci,disable-legacy=on,iommu_platform=on",
            Self::E1000e => "e1000e",
            Self::Vmxnet3 => "vmxnet3",
            Self::Igb | Self::Igbvf => "igb",
        }
    }
}

/// The testbed network that an emulated NIC is connected to: outside or inside.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// The outside network, which leads to the IPsec peers.
    Outside,
    /// The inside network, which leads to the targets (backend servers).
    Inside,
}

impl Side {
    /// Returns the name of the testbed network.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Outside => "outside",
            Self::Inside => "inside",
        }
    }
}

/// An emulated NIC and its PCI location in the virtual machine.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Slot {
    pub(crate) model: NicModel,
    pub(crate) side: Side,
    /// The number of the NIC's own PCI bus.
    bus: u8,
}

/// The slot of the first root port on the root bus, after the management NIC.
const FIRST_PORT: u8 = 3;

/// Returns the name of a NIC's TAP device on the host, which is also its QEMU netdev ID.
pub(crate) fn tap_name(nic: NicModel, side: Side) -> String {
    format!("{}-{}", nic.name(), side.name())
}

/// Assigns PCI slots in the virtual machine to two NICs of each model, the outside NIC first.
pub(crate) fn slots(nics: &[NicModel]) -> Vec<[Slot; 2]> {
    let buses = (1..).step_by(2);
    let pair = |(&nic, bus)| {
        [(Side::Outside, bus), (Side::Inside, bus + 1)].map(|(side, bus)| Slot {
            model: nic,
            side,
            bus,
        })
    };
    nics.iter().zip(buses).map(pair).collect()
}

impl Slot {
    /// Returns the name of this NIC's TAP device on the host.
    pub(crate) fn tap_name(self) -> String {
        tap_name(self.model, self.side)
    }

    /// Returns the PCI address at which DPDK uses the emulated NIC, which may be that of a virtual
    /// function.
    pub(crate) fn address(self) -> String {
        let function = if self.model.is_virtual_function() { "10.0" } else { "00.0" };
        format!("0000:{:02x}:{function}", self.bus)
    }

    /// Returns the PCI address of the physical function.
    fn physical_function(self) -> String {
        format!("0000:{:02x}:00.0", self.bus)
    }

    /// Returns the NIC's MAC address on the machine of member `number`.
    pub(crate) fn mac(self, number: u8) -> String {
        machine_mac(number, self.bus)
    }

    /// Returns the QEMU arguments for the NIC.
    pub(crate) fn arguments(self, number: u8) -> String {
        let Self { model: nic, bus, .. } = self;
        let (wire, port) = (self.tap_name(), bus - 1 + FIRST_PORT);
        // The physical function needs a different MAC address from its virtual function.
        let mac = if nic.is_virtual_function() {
            machine_mac(number, 0x80 | bus)
        } else {
            self.mac(number)
        };
        format!(
            "-device pcie-root-port,id=port{bus},chassis={bus},addr={port:x} \
             -netdev tap,id={wire},ifname={wire},script=no,downscript=no \
             -device {},bus=port{bus},netdev={wire},mac={mac},romfile=",
            nic.model()
        )
    }

    /// Returns a guest script that creates and configures the virtual function.
    pub(crate) fn create_vf_script(self, number: u8) -> String {
        let (lender, mac) = (self.physical_function(), self.mac(number));
        format!(
            "cd /sys/bus/pci/devices/{lender}; port=$(ls net); ip link set $port up; \
             echo 0 >sriov_drivers_autoprobe; [ $(cat sriov_numvfs) = 1 ] || echo 1 >sriov_numvfs; \
             ip link set $port vf 0 mac {mac} trust on; "
        )
    }

    /// Returns a guest script that makes the physical function reset the virtual function.
    pub(crate) fn reset(self) -> String {
        let lender = self.physical_function();
        format!(
            "port=$(ls /sys/bus/pci/devices/{lender}/net); ip link set $port down; ip link set $port up"
        )
    }
}
