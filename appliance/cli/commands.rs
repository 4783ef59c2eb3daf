//! The commands of `holdfast`.

pub(super) mod capture;
pub(super) mod client;
pub(super) mod cluster;
pub(super) mod config;
pub(super) mod connection;
pub(super) mod console;
pub(super) mod events;
pub(super) mod explain;
pub(super) mod exporter;
pub(super) mod guardian;
pub(super) mod hooks;
pub(super) mod host;
pub(super) mod lease;
pub(super) mod manual;
pub(super) mod report;
pub(super) mod sa;
pub(super) mod system;
pub(super) mod top;
pub(super) mod user;
