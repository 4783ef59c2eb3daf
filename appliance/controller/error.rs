//! The errors that end the controller, and with it the daemon.

use std::io;

/// Why the daemon ended other than by request.
#[derive(Debug, thiserror::Error)]
pub enum ControllerError {
    /// The system refused what the loop cannot do without.
    #[error("the controller thread cannot continue because a system call failed: {0}")]
    Io(#[from] io::Error),
    /// The member cannot go on; the next process may.
    #[error("this member cannot continue: {0}")]
    Halted(String),
    /// The member cannot go on, nor can any other process until somebody has done what this says.
    #[error("this member cannot continue: {0}")]
    HaltedForGood(String),
    /// A port is of no more use to this process.
    #[error(
        "a NIC was reset or removed, for example by the hypervisor; holdfastd must restart to use the NIC again"
    )]
    PortLost,
    /// This process has a second life.
    #[error(
        "this virtual machine was rolled back to a snapshot or cloned, including its memory; holdfastd must restart \
         to fetch the current state from the other members"
    )]
    Rewound,
    /// A worker does not take its orders.
    #[error(
        "a worker thread no longer processes commands and its queue has overflowed; holdfastd must restart"
    )]
    Backlog,
}
