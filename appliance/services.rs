//! The long-running services beside the daemon, which are started as commands of `holdfast`.

pub mod exporter;
pub mod guardian;
