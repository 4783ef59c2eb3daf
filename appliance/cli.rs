//! `holdfast`, the operator's command-line tool.
//!
//! A typical command sends one request to one member, or reads a file, and prints the result as
//! text or JSON. Long lists are fetched in pages. The tool keeps no state, and it leaves decisions
//! about the cluster to the daemon.
//!
//! ```text
//!   argv --clap--> Arguments --> query the daemon (Unix socket) --> Answer | Fault
//!                            --> read a file (statistics, config, log)     |
//!                                           text or JSON, notes, exit code <
//! ```
//!
//! Guarantees:
//! * The exit codes are 0 for success, 1 for failure, 2 for a usage error, 3 for a degraded
//!   cluster, 4 if the command must be run on the owner, and 5 if a comparison found differences
//!   ([`Exit`]).
//! * With `--json`, standard output is exactly one JSON value with stable `snake_case` names, or
//!   one value per refresh with `--watch`. An error is printed as
//!   `{"error": {"kind", "message", "next_action"}}`.
//! * Every error suggests a fix.
//! * Untrusted text, such as identities and names, cannot inject terminal escape sequences.
//! * Secret keys appear only in the output of `config export` and `config import`, and in the files
//!   of `client profile --with-key`. The private keys of certificates are written only to files.

mod answer;
mod arguments;
pub mod bootstrap;
mod commands;
mod completion;
mod files;
mod help;
pub mod host_setup;
mod lists;
mod pages;
mod render;
mod request;
mod settings;
mod stopping;

pub use answer::Exit;
pub use arguments::Arguments;
pub use completion::completed_command;
pub use render::Width;

use answer::{Answer, Fault};
use arguments::{
    ClusterCommand, Command, ConfigCommand, FlowCommand, HostCommand, LeaseCommand, StoreCommand,
    TargetAction, flow_list_request,
};
use clap::Parser;
use commands::events::LogCommand;
use holdfast_api::{
    CancelMemberChange, ChangeMembers, ClusterStatusRequest, Finalize, RefusalsRequest,
    RequestKind, TargetListRequest,
};
use lists::Screen;
use render::TERMINAL_COLUMNS;
use std::ffi::OsString;
use std::io::Write;

/// Runs a command line, which starts with the program name, for an 80-column terminal. Returns the
/// exit code.
pub fn run<W>(
    words: impl IntoIterator<Item = W>,
    out: &mut dyn Write,
    complaints: &mut dyn Write,
) -> Exit
where
    W: Into<OsString> + Clone,
{
    run_within(Width::Terminal(TERMINAL_COLUMNS), words, out, complaints)
}

/// Runs a command line, which starts with the program name, and returns the exit code. Text is
/// limited to `width` unless `--wide` is given.
///
/// Closing the output early (`holdfast sa list | head`) does not make the command fail.
pub fn run_within<W>(
    width: Width,
    words: impl IntoIterator<Item = W>,
    out: &mut dyn Write,
    complaints: &mut dyn Write,
) -> Exit
where
    W: Into<OsString> + Clone,
{
    let arguments = match Arguments::try_parse_from(words) {
        Ok(arguments) => arguments,
        Err(error) if error.use_stderr() => {
            let _closed = write!(complaints, "{}", error.render());
            return Exit::Usage;
        }
        // clap reports `--help` and `--version` as errors, but they are successes.
        Err(error) => {
            let _closed = write!(out, "{}", error.render());
            return Exit::Ok;
        }
    };
    let json = arguments.json;
    match carry_out(arguments, width, out, complaints) {
        Ok(answer) => {
            for note in &answer.notes {
                let _closed = writeln!(complaints, "holdfast: {note}");
            }
            let shown = if json { &answer.json } else { &answer.text };
            if !shown.is_empty() {
                let _closed = writeln!(out, "{}", shown.trim_end());
            }
            answer.exit
        }
        Err(fault) => {
            if json {
                let _closed = writeln!(out, "{}", fault.json());
            }
            let _closed = writeln!(complaints, "{fault}");
            fault.exit
        }
    }
}

/// Dispatches the command. Only long-running commands write directly to `out` and `complaints`
/// (standard error).
fn carry_out(
    arguments: Arguments,
    width: Width,
    out: &mut dyn Write,
    complaints: &mut dyn Write,
) -> Result<Answer, Fault> {
    let Arguments { socket, wide, json, command } = arguments;
    let is_terminal = width != Width::Any;
    let width = if wide { Width::Any } else { width };
    let screen = &mut Screen { out, complaints, json, is_terminal };
    match command {
        Command::Capture(what) => commands::capture::run(
            &socket,
            &what,
            json,
            (&mut *screen.out, &mut *screen.complaints),
        ),
        Command::DropReasons(from) => files::drop_reasons(&socket, &from, width),
        Command::Counters(from) => files::counters(&socket, &from, width),
        Command::Config(ConfigCommand::Check { file }) => files::check_config(&file),
        Command::Config(ConfigCommand::Shared(command)) => settings::run(&socket, command, width),
        Command::Connection(command) => settings::connection(&socket, command, width, screen),
        Command::User(command) => commands::user::run(&socket, command, width, screen),
        Command::Client(command) => commands::client::run(&socket, command),
        Command::Config(ConfigCommand::Import(what)) => commands::config::import::run(&what),
        Command::Store(StoreCommand::List(list)) => {
            lists::show((&socket, &list.request()), (&list.view, width), screen)
        }
        Command::Store(StoreCommand::Check { folder }) => files::check_store(&folder),
        Command::Cluster(ClusterCommand::New(new)) => commands::cluster::new::run(&new),
        Command::Cluster(ClusterCommand::Init(init)) => files::init_cluster(&init),
        Command::Cluster(ClusterCommand::Certificate(one)) => {
            commands::cluster::certificates::certificate(&one)
        }
        Command::Cluster(ClusterCommand::Renew(how)) => {
            commands::cluster::certificates::renew(&socket, &how)
        }
        Command::Cluster(ClusterCommand::Add(add)) => commands::cluster::membership::change(
            (&socket, width),
            add.request(None),
            add.wait,
            screen,
        ),
        Command::Cluster(ClusterCommand::Remove { member, wait }) => {
            let change = ChangeMembers { add: None, remove: Some(member) };
            commands::cluster::membership::change(
                (&socket, width),
                RequestKind::ChangeMembers(change),
                wait,
                screen,
            )
        }
        Command::Cluster(ClusterCommand::Replace { old, add }) => {
            commands::cluster::membership::change(
                (&socket, width),
                add.request(Some(old)),
                add.wait,
                screen,
            )
        }
        Command::Cluster(ClusterCommand::Cancel) => {
            let kind = RequestKind::CancelMemberChange(CancelMemberChange {});
            request::member(&socket, kind, width)
        }
        Command::Cluster(ClusterCommand::Finalize) => {
            request::member(&socket, RequestKind::Finalize(Finalize {}), width)
        }
        Command::Cluster(ClusterCommand::Upgrade(wanted)) => {
            commands::cluster::upgrade::run(&wanted, screen)
        }
        Command::Cluster(ClusterCommand::ForceQuorum(force)) => {
            commands::cluster::certificates::force_quorum(&force)
        }
        Command::Cluster(ClusterCommand::Status(view)) => {
            let kind = RequestKind::ClusterStatus(ClusterStatusRequest {});
            lists::show((&socket, &kind), (&view, width), screen)
        }
        Command::Status => request::member(&socket, request::STATUS, width),
        Command::Refusals(view) => {
            let kind = RequestKind::Refusals(RefusalsRequest {});
            lists::show((&socket, &kind), (&view, width), screen)
        }
        Command::Events(wanted) => commands::events::run(&socket, &wanted, screen),
        Command::Log(LogCommand::Level(wish)) => commands::events::set_level(&socket, wish, width),
        Command::Doctor { config } => commands::host::doctor(&socket, &config),
        Command::Top(wanted) => commands::top::run(&socket, &wanted, width, screen),
        Command::Report(wanted) => commands::report::write(&socket, &wanted),
        Command::Exporter(wanted) => commands::exporter::run(&socket, &wanted),
        Command::Hooks(wanted) => commands::hooks::run(&socket, &wanted),
        Command::Guardian(wanted) => commands::guardian::run(&socket, &wanted),
        Command::Sa(command) => commands::sa::run(&socket, command, width, screen),
        Command::Explain(flow) => request::member(&socket, flow.request()?, width),
        Command::Lease(LeaseCommand::List(view)) => {
            view.show(screen, || commands::lease::list(&socket, &view, width))
        }
        Command::Flow(FlowCommand::List(view)) => {
            lists::show((&socket, &flow_list_request(&view)), (&view, width), screen)
        }
        Command::Target(command) => match command.into() {
            TargetAction::List(view) => {
                let kind = RequestKind::TargetList(TargetListRequest {});
                lists::show((&socket, &kind), (&view, width), screen)
            }
            TargetAction::Ask(request) => request::member(&socket, request, width),
            TargetAction::Certify(arguments) => files::certify_target(&arguments),
            TargetAction::Add(target) => settings::add_target(&socket, &target),
            TargetAction::Remove(name) => settings::remove_target(&socket, &name),
            TargetAction::Weigh(name, weight) => settings::weigh_target(&socket, &name, weight),
        },
        Command::Handover(handover) => request::member(&socket, handover.into(), width),
        Command::Host(HostCommand::Prepare { config, dry_run }) => {
            commands::host::prepare(&config, dry_run)
        }
        Command::Host(HostCommand::Sockets { config }) => commands::host::sockets(&config),
        Command::Host(HostCommand::KernelArguments { config }) => {
            commands::host::kernel_arguments(&config)
        }
        Command::System(command) => commands::system::run(&socket, &command, screen),
        Command::Console => commands::console::run(&socket, screen),
        Command::Manual { folder } => commands::manual::write(&folder),
    }
}

#[cfg(test)]
mod tests;
