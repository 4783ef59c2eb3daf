//! The logging macros of the programs, and the name under which each module logs.
//!
//! `tracing` names a log line after the Rust module that wrote it. Users' log filters match these
//! names, and JSON log lines show them as `target`, so they must not change when a module moves.

/// Maps the path of each Rust module that logs, without the crate's name, to the name that log
/// lines and log filters use for that module.
const NAMES: &[(&str, &str)] = &[
    ("agent", "holdfast::target"),
    ("agent::links", "holdfast::target::links"),
    ("agent::members_file", "holdfast::target::links"),
    ("agent::system", "holdfast::target::system"),
    ("common::ab_update::watch", "holdfast::system::watch"),
    ("common::guardian_files", "holdfast::guardian"),
    ("common::journal", "holdfast::records"),
    ("common::listening", "holdfast::listening"),
    ("common::log", "holdfast::log"),
    #[cfg(test)]
    ("common::log::tests", "holdfast::log"),
    ("common::store::thread", "holdfast::store::thread"),
    ("common::transport", "holdfast::transport"),
    ("common::transport::handshakes", "holdfast::transport::arrivals"),
    ("common::transport::incoming", "holdfast::transport::arrivals"),
    ("common::transport::marks_lane", "holdfast::transport"),
    ("common::transport::paths", "holdfast::transport"),
    ("common::transport::redundant", "holdfast::transport::ways"),
    ("common::transport::refusal", "holdfast::transport::arrivals"),
    ("daemon::api", "holdfast::server"),
    ("daemon::auth::eap_tls", "holdfast::eap_tls"),
    ("daemon::auth::radius", "holdfast::radius"),
    ("daemon::auth::radius::accounting", "holdfast::radius::ledger"),
    ("daemon::auth::radius_disconnect", "holdfast::radius::disconnect"),
    ("daemon::controller", "holdfast::controller"),
    ("daemon::controller::capture", "holdfast::controller::capture"),
    ("daemon::controller::certificates", "holdfast::controller::certificates"),
    ("daemon::controller::dead_ports", "holdfast::controller"),
    ("daemon::controller::event_loop", "holdfast::controller::foundation"),
    ("daemon::controller::events", "holdfast::controller::events"),
    ("daemon::controller::inputs", "holdfast::controller"),
    ("daemon::controller::kernel_ports", "holdfast::controller::kernel_ports"),
    ("daemon::controller::links", "holdfast::controller"),
    ("daemon::controller::machine", "holdfast::controller"),
    ("daemon::controller::reload", "holdfast::controller::settings"),
    ("daemon::controller::reporting", "holdfast::controller::telling"),
    ("daemon::controller::reviews", "holdfast::controller::settings"),
    ("daemon::controller::stopwatch", "holdfast::controller::stopwatch"),
    ("daemon::controller::virtual_mac", "holdfast::controller"),
    ("daemon::controller::workers", "holdfast::controller"),
    ("daemon::growth", "holdfast::daemon"),
    ("daemon::health_checks", "holdfast::checks"),
    ("daemon::invitations", "holdfast::invitations"),
    ("daemon::machine", "holdfast::daemon"),
    ("daemon::platform::route", "holdfast::route"),
    ("daemon::prerequisites", "holdfast::daemon"),
    ("daemon::probe_listener", "holdfast::daemon"),
    ("daemon::program", "holdfastd"),
    ("daemon::records::sessions", "holdfast::records"),
    ("daemon::restart", "holdfast::daemon"),
    ("daemon::settings", "holdfast::settings"),
    ("daemon::start", "holdfast::daemon"),
    ("daemon::worker::affinity", "holdfast::worker::ports"),
    ("daemon::worker::dedicated", "holdfast::worker::ports"),
    ("daemon::worker::packet_interfaces", "holdfast::worker::ports"),
    ("daemon::worker::pools", "holdfast::worker::ports"),
    ("daemon::worker::ports", "holdfast::worker::ports"),
    ("daemon::worker::shared", "holdfast::worker::ports"),
    ("daemon::worker::shared::claims", "holdfast::worker::ports"),
    ("daemon::worker::shared::routes", "holdfast::worker::ports"),
    ("daemon::worker::steering", "holdfast::worker::ports"),
    ("daemon::worker::thread", "holdfast::worker::thread"),
    ("services::guardian", "holdfast::guardian"),
    ("services::guardian::link", "holdfast::guardian::link"),
];

/// Returns the log name of the module with this path. The macros call this function at compile
/// time, so a module that is missing from [`NAMES`] does not compile.
pub(crate) const fn name_of(module_path: &str) -> &'static str {
    let module = module_path.split_at("holdfast::".len()).1;
    let mut index = 0;
    // `==` on strings is not available in a constant function.
    while index < NAMES.len() && !NAMES[index].0.eq_ignore_ascii_case(module) {
        index += 1;
    }
    assert!(index < NAMES.len(), "add this module to NAMES in appliance/common/log/names.rs");
    NAMES[index].1
}

macro_rules! log_at {
    ($level:ident, $($line:tt)+) => {
        tracing::event!(
            target: $crate::common::log::name_of(module_path!()),
            tracing::Level::$level,
            $($line)+
        )
    };
}
macro_rules! log_error { ($($line:tt)+) => { $crate::common::log::log_at!(ERROR, $($line)+) }; }
macro_rules! log_warn { ($($line:tt)+) => { $crate::common::log::log_at!(WARN, $($line)+) }; }
macro_rules! log_info { ($($line:tt)+) => { $crate::common::log::log_at!(INFO, $($line)+) }; }
macro_rules! log_debug { ($($line:tt)+) => { $crate::common::log::log_at!(DEBUG, $($line)+) }; }
macro_rules! log_trace { ($($line:tt)+) => { $crate::common::log::log_at!(TRACE, $($line)+) }; }
pub(crate) use {
    log_at, log_debug as debug, log_error as error, log_info as info, log_trace as trace,
    log_warn as warn,
};
