//! Access control. The daemon has one socket for all requests, and a second socket for read-only
//! requests.

use crate::RequestKind;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// Returns the path of the read-only socket, which is next to the main socket:
/// `holdfast.sock.read`.
#[must_use]
pub fn readers_socket(socket: &Path) -> PathBuf {
    let mut name = OsString::from(socket);
    name.push(".read");
    PathBuf::from(name)
}

impl RequestKind {
    /// Returns whether the request is read-only: it changes nothing, and its response contains
    /// neither keys nor packet contents.
    #[must_use]
    pub const fn only_reads(&self) -> bool {
        match self {
            Self::Status(_)
            | Self::SaList(_)
            | Self::FlowList(_)
            | Self::TargetList(_)
            | Self::ClusterStatus(_)
            | Self::DropReasons(_)
            | Self::StoreList(_)
            | Self::Explain(_)
            | Self::Refusals(_)
            | Self::Dials(_)
            | Self::Events(_) => true,
            Self::Settings(request) => !request.with_keys,
            Self::ChangeMembers(_)
            | Self::CancelMemberChange(_)
            | Self::Finalize(_)
            | Self::TargetSet(_)
            | Self::TargetDrain(_)
            | Self::Handover(_)
            | Self::Capture(_)
            | Self::CaptureNext(_)
            | Self::ChangeSettings(_)
            | Self::ConfirmSettings(_)
            | Self::ReloadSettings(_)
            | Self::ChangeSas(_)
            | Self::StartConnection(_)
            | Self::ServiceReport(_)
            | Self::SetLogLevel(_)
            | Self::TakeCertificates(_) => false,
        }
    }
}
