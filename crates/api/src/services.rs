//! Status reports from the auxiliary services that run alongside a daemon.

use crate::Problem;
use prost::{Enumeration, Message};

/// An auxiliary service that runs alongside the daemon: the hook runner or the crash monitor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Enumeration)]
#[repr(i32)]
pub enum Service {
    /// `holdfast hooks`, the hook runner. Its problems are listed in the cluster member's status.
    Hooks = 0,
    /// `holdfast guardian`, the crash monitor. Its problem is the reason why it would not report a
    /// crash.
    Guardian = 1,
}

/// A status report from the hook runner or the crash monitor to the daemon, answered by
/// [`Done`](crate::Done). The daemon forgets a report after a few seconds, so a service repeats it
/// for as long as it runs.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ServiceReport {
    /// The auxiliary service (hook runner or crash monitor) that sends the report to the daemon.
    #[prost(enumeration = "Service", tag = "1")]
    pub service: i32,
    /// The problems that the reporting auxiliary service has now; empty when the service works.
    #[prost(message, repeated, tag = "2")]
    pub problems: Vec<Problem>,
    /// The state of the hooks that move the floating addresses, if any are installed.
    #[prost(message, optional, tag = "3")]
    pub address_hook: Option<AddressHookReport>,
}

/// The state of the hooks that move the floating addresses.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AddressHookReport {
    /// Whether the last run of one of the hooks failed.
    #[prost(bool, tag = "1")]
    pub is_failing: bool,
    /// The epoch of this member's ownership, once all of the hooks have succeeded for it.
    #[prost(uint64, optional, tag = "2")]
    pub moved_in_epoch: Option<u64>,
    /// The addresses that the hooks were given.
    #[prost(string, repeated, tag = "3")]
    pub addresses: Vec<String>,
}
