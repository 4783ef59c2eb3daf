//! The advice that differs between Linux distributions.

use crate::config::files::{STATE_BYTES_MAX, read_text};
use std::path::Path;

/// A file that only the appliance image has.
pub(super) const APPLIANCE_UNIT: &str = "usr/lib/systemd/system/holdfast-appliance.service";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::cli) enum Distribution {
    /// The appliance image, which is read-only apart from `/etc/holdfast` and `/var`.
    Appliance,
    Debian,
    Ubuntu,
    /// RHEL, its rebuilds, Fedora and Amazon Linux.
    RedHat,
    Other,
}

impl Distribution {
    /// Identifies a system by os-release(5), in which a derivative names its closest relative first.
    pub(in crate::cli) fn of(root: &Path) -> Self {
        if root.join(APPLIANCE_UNIT).exists() {
            return Self::Appliance;
        }
        let read = |file| read_text(&root.join(file), STATE_BYTES_MAX);
        let text =
            read("etc/os-release").or_else(|_| read("usr/lib/os-release")).unwrap_or_default();
        let values =
            ["ID=", "ID_LIKE="].map(|key| text.lines().find_map(|it| it.strip_prefix(key)));
        let mut names = values.into_iter().flatten().flat_map(|it| it.split([' ', '"', '\'']));
        let known = names.find_map(|name| match name {
            "debian" => Some(Self::Debian),
            "ubuntu" => Some(Self::Ubuntu),
            "rhel" | "fedora" | "centos" => Some(Self::RedHat),
            _ => None,
        });
        known.unwrap_or(if read("etc/debian_version").is_ok() { Self::Debian } else { Self::Other })
    }

    fn install(self, package: &str) -> String {
        match self {
            Self::Debian | Self::Ubuntu => format!("apt install -y {package}"),
            Self::Appliance => format!("upgrade to an image that has the package {package}"),
            Self::RedHat => format!("dnf install -y {package}"),
            Self::Other => format!("install the package {package}"),
        }
    }

    pub(super) fn install_iproute(self) -> String {
        self.install(if self == Self::RedHat { "iproute" } else { "iproute2" })
    }

    pub(super) fn install_intel_firmware(self, root: &Path) -> String {
        let version =
            read_text(&root.join("etc/debian_version"), STATE_BYTES_MAX).unwrap_or_default();
        self.install(match self {
            Self::Debian if version.starts_with("12.") => "firmware-misc-nonfree",
            Self::Debian | Self::Appliance => "firmware-intel-misc",
            Self::Ubuntu | Self::RedHat | Self::Other => "linux-firmware",
        })
    }

    pub(super) fn start_time_service(self) -> String {
        let (package, unit) = match self {
            Self::Debian | Self::Ubuntu => ("systemd-timesyncd", "systemd-timesyncd"),
            Self::Appliance => return self.start("systemd-timesyncd"),
            Self::RedHat => ("chrony", "chronyd"),
            Self::Other => return "install and start chrony or systemd-timesyncd".to_owned(),
        };
        format!("{} && {}", self.install(package), self.start(unit))
    }

    /// Returns the command that starts a unit, and enables it where that is possible.
    pub(in crate::cli) fn start(self, unit: &str) -> String {
        let verb = if self == Self::Appliance { "start" } else { "enable --now" };
        format!("systemctl {verb} {unit}")
    }

    /// Returns the command that applies a sysctl `setting`, and keeps it in `file` if possible.
    pub(super) fn set_sysctl(self, setting: &str, file: &str) -> String {
        if self == Self::Appliance {
            return format!(
                "sysctl {setting} && holdfast system kernel-arguments sysctl.{setting}"
            );
        }
        format!("echo {setting} > {file} && sysctl -p {file}")
    }

    /// Returns the command that installs the privileges for NICs without an IOMMU as `drop_in`.
    pub(super) fn allow_nics_without_iommu(self, drop_in: &str) -> String {
        if self == Self::Appliance {
            return "systemctl restart holdfast-appliance holdfastd".to_owned();
        }
        format!(
            "install -D -m 644 /usr/share/doc/holdfast/examples/cards-without-iommu.conf /etc/{drop_in} && \
             systemctl daemon-reload"
        )
    }

    pub(super) fn enable_write_combining(self) -> &'static str {
        if self == Self::Appliance {
            return "use the package instead of the appliance image, which has no driver with write \
                combining";
        }
        "bind the NIC to igb_uio, loaded with `modprobe igb_uio wc_activate=1`, or install the vfio-pci \
            patch from Amazon's amzn-drivers repository"
    }

    /// Returns the advice to boot with the arguments that `command` prints.
    pub(super) fn add_kernel_arguments(self, command: &str) -> String {
        match self {
            Self::Debian | Self::Ubuntu => format!(
                "mkdir -p /etc/default/grub.d && echo \"GRUB_CMDLINE_LINUX=\\\"\\$GRUB_CMDLINE_LINUX \
                 $({command})\\\"\" > /etc/default/grub.d/holdfast.cfg && update-grub && reboot"
            ),
            Self::Appliance => format!("holdfast system kernel-arguments $({command}) && reboot"),
            Self::RedHat => format!("grubby --update-kernel=ALL --args=\"$({command})\" && reboot"),
            Self::Other => {
                format!("add the output of `{command}` to the kernel's command line, and reboot")
            }
        }
    }
}
