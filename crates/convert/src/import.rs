//! Translates configurations of strongSwan, libreswan and AWS into sections of a Holdfast configuration.
//!
//! ```text
//!   swanctl.conf --settings--> swanctl --+
//!   ipsec.conf --sections--> sides, ipsec +--> Source --plan--> Section --access, verify--> write
//!   AWS's generic file --> aws -----------+
//!   secrets, certificates, strongswan.conf --> Resources
//! ```
//!
//! The import does not look at this machine's addresses, uses no network and writes no file.
//!
//! Contract:
//! * every option is translated, listed as harmless in `options`, or reported;
//! * a section that admits more peers or destinations than the original is disabled;
//! * every default that differs from Holdfast's is translated or reported (see `defaults`);
//! * whatever is not a comment in the result passes the checks of [`holdfast_config`], with the
//!   same keys;
//! * no error and no remark contains a secret, though a section that cannot be used is a comment
//!   with its key;
//! * text from the files can neither end a comment nor control a terminal.

mod access;
mod aws;
mod certificates;
mod defaults;
mod files;
mod identity;
mod ipsec;
mod ipsec_syntax;
mod keys;
mod options;
mod plan;
mod ports;
mod ppks;
mod proposals;
mod ranges;
mod resources;
mod route_based;
mod routing;
mod scanner;
mod secrets;
mod sides;
mod source;
mod strongswan_conf;
mod swanctl;
mod swanctl_syntax;
mod text;
mod users;
mod verify;
mod write;

pub use route_based::Network;
pub use sides::Dialect;
pub use source::{Obstacle, Reason};

use certificates::{Certificates, Directories};
use files::Files;
use holdfast_config::encoding::Encoding;
use holdfast_config::plural::counted;
use holdfast_config::{now_unix_s, shortened};
use ipsec_syntax::Kind;
use keys::Keys;
use proposals::unique;
use resources::Resources;
use scanner::{Scanner, is_blank};
use serde::Serialize;
use source::{AuthMethod, Source};
use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use strongswan_conf::Daemon;
use zeroize::Zeroizing;

/// The maximum number of connections in the imported files, including those that are not loaded.
const SOURCES_MAX: usize = 2 * holdfast_config::CONNECTIONS_MAX;
/// The maximum size in bytes of the imported configuration's sections after inheritance (`also`,
/// `%default` and section references) is expanded. Each such line can double the size.
const EXPANDED_BYTES_MAX: usize = 32 << 20;
/// The maximum number of notes on global options that are repeated above every section that the
/// importer generates.
const REPEATED_MAX: usize = 8;

/// The operator's command-line choices for importing a strongSwan or libreswan configuration.
#[derive(Debug, Clone, Default)]
pub struct ImportOptions {
    /// Whether the imported file is a peer's configuration, so that its sides are swapped.
    pub from_peer: bool,
    /// The encoding of the files, if it is not UTF-8 and they have no byte order mark.
    pub encoding: Option<&'static Encoding>,
    /// The program (strongSwan or libreswan) that the imported `ipsec.conf` was written for, or
    /// `None` to detect it from the file.
    pub dialect: Option<Dialect>,
    /// The values that identify the gateway's end of each connection in an imported `ipsec.conf`:
    /// `left`, `right`, or addresses and names of the gateway.
    pub local: Vec<String>,
    /// The networks that replace `local_ts` in route-based connections.
    pub local_ts: Vec<Network>,
    /// The networks that replace `remote_ts` in route-based connections.
    pub remote_ts: Vec<Network>,
    /// The common address of a new gateway that consists only of the import, or `None` if the result
    /// is added to an existing configuration.
    pub new_gateway: Option<IpAddr>,
}

impl ImportOptions {
    /// Returns the gateway's addresses, for the connections that name none.
    fn own_addresses(&self) -> Vec<IpAddr> {
        // In a peer's file, `local` names the peer.
        let given = self.local.iter().filter(|_| !self.from_peer).filter_map(|it| it.parse().ok());
        let given = BTreeSet::from_iter(given);
        if given.is_empty() { Vec::from_iter(self.new_gateway) } else { Vec::from_iter(given) }
    }
}

/// The result of importing a strongSwan or libreswan configuration.
#[derive(Debug)]
pub struct Import {
    /// The generated Holdfast configuration sections. They contain secrets in plain text.
    pub text: Zeroizing<String>,
    /// The comments and the `[[connection]]` sections of `text`, without the sections that they refer
    /// to and the advice on an existing gateway.
    pub connection_text: Zeroizing<String>,
    /// The identities for `[ike]`, with which the gateway answers as the original did.
    pub local_ids: Vec<String>,
    /// The outcome of the import for each connection, in file order.
    pub connections: Vec<Outcome>,
    /// The names of the sections that are disabled, because they would admit more peers or
    /// destinations than the original did. Each has a comment with the details.
    pub disabled: Vec<String>,
    /// The number of sections that lack a limit of the original on algorithms or sessions. Each has
    /// a comment with the details.
    pub weaker: usize,
    /// Files, keys and connections that the importer left out, each with its reason.
    pub left_out: Vec<String>,
    /// The importer's remarks on the source configuration as a whole.
    pub notes: Vec<String>,
    /// The number of imported connections for which the source file leaves open which end is the
    /// gateway.
    pub guessed: usize,
    /// The number of imported connections whose `local_id` must still be set to the original
    /// gateway's IP address.
    pub unidentified: usize,
    /// The program that an `ipsec.conf` was assumed to be for, if the file does not show this
    /// clearly.
    pub guessed_dialect: Option<Dialect>,
    /// Whether the imported connections use IPv6, which must then be configured in `[addresses]`.
    pub needs_ipv6: bool,
}

/// The outcome of importing one connection.
#[derive(Debug, Clone, Serialize)]
pub struct Outcome {
    /// The connection's name in the imported strongSwan or libreswan file.
    pub name: String,
    /// The reasons why the connection cannot be imported. The list is empty on success.
    pub reasons: Vec<Reason>,
    /// The names of the `[[connection]]` sections that were generated from the imported connection.
    pub sections: Vec<String>,
    /// The names of those `sections` that are disabled, because they would admit more peers or
    /// destinations than the original did.
    pub disabled: Vec<String>,
    /// The ways in which the imported connection allows peers more than the original did.
    pub wider: Vec<String>,
    /// The differences from the original connection that do not give peers more access.
    pub remarks: Vec<String>,
}

impl Outcome {
    /// Returns the most fundamental reason why the connection cannot be imported, if there is any.
    #[must_use]
    pub fn obstacle(&self) -> Option<Obstacle> {
        self.reasons.iter().map(|reason| reason.kind).min()
    }
}

/// The reason why an import produced no result. The operator must fix it.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The configuration file to import cannot be read.
    #[error("cannot read {path}: {source}")]
    Unreadable {
        /// The path of the configuration file that was to be imported.
        path: PathBuf,
        /// The I/O error that occurred when the file to import was read.
        source: io::Error,
    },
    /// The file is not valid in any of the formats that can be imported.
    #[error("{path}:{line}: {what}")]
    Syntax {
        /// The path of the file with the syntax error, which may be an included file.
        path: PathBuf,
        /// The line number of the syntax error in the imported file, starting at 1.
        line: usize,
        /// The description of the syntax error.
        what: &'static str,
    },
    /// The configuration to import exceeds one of the importer's size limits.
    #[error("{path}: the configuration exceeds the limit of {limit}")]
    TooLarge {
        /// The imported file at which the importer's size limit was reached.
        path: PathBuf,
        /// The size limit that the imported configuration exceeds, with its unit.
        limit: String,
    },
    /// The file to import contains no connections.
    #[error("{0}: the file contains no connections")]
    Empty(PathBuf),
}

impl Import {
    /// Returns the number of connections that were imported.
    #[must_use]
    pub fn usable(&self) -> usize {
        self.connections.iter().filter(|connection| connection.reasons.is_empty()).count()
    }

    /// Returns the number of connections that could not be imported, by reason. Each connection is
    /// counted only once.
    #[must_use]
    pub fn obstacles(&self) -> Vec<(Obstacle, usize)> {
        let count = |kind| {
            let all = self.connections.iter().filter_map(Outcome::obstacle);
            (kind, all.filter(|obstacle| *obstacle == kind).count())
        };
        Obstacle::ALL.into_iter().map(count).filter(|(_, count)| *count > 0).collect()
    }

    /// Returns a line such as "14 of 37 connections imported; not imported: 23 using IKEv1".
    #[must_use]
    pub fn summary(&self) -> String {
        let obstacles = self.obstacles().into_iter();
        let obstacles: Vec<String> =
            obstacles.map(|(kind, count)| format!("{count} {}", kind.summary_phrase())).collect();
        let (usable, all) = (self.usable(), self.connections.len());
        let mut summary = format!("{usable} of {} imported", counted(all, "connection"));
        if !self.disabled.is_empty() {
            summary =
                format!("{summary}, with {}", counted(self.disabled.len(), "disabled section"));
        }
        if !obstacles.is_empty() {
            summary = format!("{summary}; not imported: {}", obstacles.join(", "));
        }
        match self.guessed_dialect.map(Dialect::name) {
            Some(name) => format!("{summary}; the file is assumed to be {name}'s (see --dialect)"),
            None => summary,
        }
    }
}

/// Imports the configuration of a gateway, or of one of its peers, with all included files.
///
/// # Errors
/// Fails if the file cannot be read or parsed, exceeds a limit, or has no connection.
pub fn import(path: &Path, options: &ImportOptions) -> Result<Import, ImportError> {
    let mut files = Files::new(options.encoding);
    let text = files.first(path)?;
    // Certificates are named by their paths, which must not depend on the working directory.
    let directory = std::path::absolute(path)
        .ok()
        .and_then(|it| it.parent().map(Path::to_owned))
        .unwrap_or_default();
    let (resources, all) = (Resources::default(), Source::new(""));
    let mut reading = ImportState { path, directory, files, resources, all, guessed_dialect: None };
    let is_aws = aws::is_aws(&text);
    let sources = if is_aws {
        let sources = aws::read(&text, &mut reading.resources.keys);
        sources.map_err(|(line, what)| ImportError::Syntax { path: path.to_owned(), line, what })
    } else if is_ipsec(&text, path) {
        reading.ipsec_conf(&text, options)
    } else {
        reading.swanctl_conf(&text)
    };
    let ImportState { mut files, mut resources, all, guessed_dialect, .. } = reading;
    files.within_limits()?;
    let mut sources = sources?;
    if sources.is_empty() && files.left_out.is_empty() {
        return Err(ImportError::Empty(path.to_owned()));
    }
    resources.assign_revocation_sources();
    for source in &mut sources {
        ppks::resolve(source, &resources.ppks);
        // AWS's file comes from the peer, but says which side is the gateway.
        if options.from_peer && !is_aws {
            source.swap_sides();
        } else {
            source.wider.extend(all.wider.iter().take(REPEATED_MAX).cloned());
            source.weaker.extend(all.weaker.iter().take(REPEATED_MAX).cloned());
            source.report_devices(all.uniqueness.as_ref());
            source.report_restarts();
            defaults::keep_sha1(source);
        }
        source.options.is_never_unique |= all.options.is_never_unique;
        source.strict_revocation =
            source.strict_revocation.take().or_else(|| all.strict_revocation.clone());
        resources.provide(source, &mut files);
    }
    files.within_limits()?;
    let keys = Keys::new(&resources.keys, all.dialect == Some(Dialect::Libreswan));
    let keys = keys.ok_or_else(|| {
        too_large(path, keys::PATTERNS_MAX, "pre-shared keys with wildcard identities")
    })?;
    let own_addresses = options.own_addresses();
    let sections = plan::sections(&mut sources, &keys, &own_addresses);
    let mut sections =
        sections.map_err(|limit| ImportError::TooLarge { path: path.to_owned(), limit })?;
    // A peer that names no identity for the gateway accepts any.
    let unidentified = match options.from_peer {
        true => 0,
        false => plan::identify_by_address(&mut sections, &own_addresses),
    };
    route_based::complete(&mut sections, options, &mut files.left_out);

    let mut budget = access::Budget::new();
    let too_complex = |access::TooComplex| {
        too_large(path, access::COMPARISONS_MAX, "comparisons of traffic selectors")
    };
    let drop_policies = if options.from_peer { &[] } else { all.drop_policies.as_slice() };
    for section in &mut sections {
        access::restrict(section, &resources, drop_policies, &mut budget).map_err(too_complex)?;
    }
    if options.new_gateway.is_none() {
        users::confine(&mut sections, &mut resources, &mut files.left_out);
    }

    let mut notes = all.remarks;
    let unrepeated =
        [all.wider, all.weaker].into_iter().flat_map(|it| it.into_iter().skip(REPEATED_MAX));
    notes.extend(unrepeated.map(|it| format!("allows more than before: {it}")));
    notes.extend(verify::verify(&mut sections, &mut resources, &mut files.left_out));
    // The notes so far quote the files, whose values can be very long.
    let mut notes = Vec::from_iter(notes.into_iter().map(shortened));
    // The check may have turned further sections into comments.
    access::find_fall_through(&mut sections, &mut budget).map_err(too_complex)?;
    routing::report(&mut sections, &resources);
    if is_aws {
        notes.extend(aws::NOTES.map(str::to_owned));
    } else if !options.from_peer {
        notes.extend(defaults::paragraph(&sources, all.dialect));
    }
    let import =
        result(&sources, &sections, &resources, path, guessed_dialect, notes, files.left_out);
    Ok(Import { unidentified, ..import })
}

fn too_large(path: &Path, limit: usize, unit: &str) -> ImportError {
    ImportError::TooLarge { path: path.to_owned(), limit: format!("{limit} {unit}") }
}

fn result(
    sources: &[Source],
    sections: &[plan::Section],
    resources: &Resources,
    path: &Path,
    guessed_dialect: Option<Dialect>,
    mut notes: Vec<String>,
    left_out: Vec<String>,
) -> Import {
    let mut left_out = Vec::from_iter(left_out.into_iter().map(shortened));
    unique(&mut notes);
    unique(&mut left_out);
    let usable: Vec<&plan::Section> =
        sections.iter().filter(|section| section.is_usable()).collect();
    let needed = resources.needed_by(&usable);
    let selected = usable.iter().flat_map(|it| it.local_ts.iter().chain(&it.remote_ts));
    let mut addresses = selected.chain(needed.pools.iter().flat_map(|pool| &pool.addresses));
    let mut local_ids = plan::local_ids(&usable);
    if local_ids.is_empty() {
        // Client profiles take the name of the gateway from `[ike]`.
        let certified = usable.iter().filter(|it| it.credential.is_some());
        local_ids.extend(certified.chain(&usable).find_map(|it| it.local_id()).cloned());
    }

    let mut import = Import {
        text: Zeroizing::default(),
        connection_text: Zeroizing::default(),
        local_ids,
        disabled: disabled(&usable),
        weaker: usable.iter().filter(|section| !section.weaker.is_empty()).count(),
        guessed: sources.iter().filter(|source| source.is_side_guessed).count(),
        guessed_dialect,
        unidentified: 0,
        needs_ipv6: addresses.any(|address| address.contains(':')),
        connections: outcomes(sources, sections),
        left_out,
        notes,
    };
    let path = path.display().to_string();
    import.text = write::text(&import, &path, sections, &needed);
    import.connection_text = write::connections(&import, &path, sections);
    import
}

fn disabled(sections: &[&plan::Section]) -> Vec<String> {
    sections.iter().filter(|it| it.is_disabled()).map(|it| it.name.clone()).collect()
}

fn outcomes(sources: &[Source], sections: &[plan::Section]) -> Vec<Outcome> {
    /// The maximum number of notes of each kind that the import report copies from one generated
    /// `[[connection]]` section, which may combine many imported connections.
    const NOTES_MAX: usize = 64;
    let mut made: Vec<Vec<&plan::Section>> = vec![Vec::new(); sources.len()];
    for section in sections {
        for index in &section.sources {
            made.get_mut(*index).into_iter().for_each(|list| list.push(section));
        }
    }
    let outcome = |(source, made): (&Source, Vec<&plan::Section>)| {
        let notes = |of: fn(&plan::Section) -> &Vec<String>| {
            let all = made.iter().flat_map(|it| of(it).iter().take(NOTES_MAX));
            let mut notes = all.cloned().map(shortened).collect();
            unique(&mut notes);
            notes
        };
        // A connection does not count as imported if any of its peers is left out.
        let refused = made.iter().find(|it| !it.is_usable());
        Outcome {
            name: source.name.clone(),
            reasons: refused.map(|it| it.reasons.clone()).unwrap_or_default(),
            sections: made.iter().map(|it| it.name.clone()).collect(),
            disabled: disabled(&made),
            wider: [notes(|it| &it.wider), notes(|it| &it.weaker)].concat(),
            remarks: notes(|it| &it.remarks),
        }
    };
    sources.iter().zip(made).map(outcome).collect()
}

/// Returns whether the text is an `ipsec.conf`, whose sections have no braces. A file without
/// sections is classified by its name.
fn is_ipsec(text: &str, path: &Path) -> bool {
    let mut text = Scanner::new(text);
    loop {
        text.skip_space();
        let word = text.take_while(|c| !is_blank(c) && !matches!(c, '\n' | '=' | '{' | ':'));
        let line = text.take_while(|c| c != '\n');
        match word {
            "include" | "version" => {}
            "conn" | "config" | "ca" => return !line.contains(['{', '=']),
            "" if text.peek().is_none() => {
                let name = path.file_name().map(|name| name.to_string_lossy().into_owned());
                return name.is_some_and(|name| name.contains("ipsec"));
            }
            _ => return false,
        }
    }
}

/// The importer's state while it reads one strongSwan or libreswan configuration.
struct ImportState<'a> {
    path: &'a Path,
    directory: PathBuf,
    files: Files,
    resources: Resources,
    /// A pseudo-connection that collects the global options of the imported configuration.
    all: Source,
    guessed_dialect: Option<Dialect>,
}

impl ImportState<'_> {
    fn swanctl_conf(&mut self, text: &str) -> Result<Vec<Source>, ImportError> {
        let Self { path, directory, files, resources, all, .. } = self;
        let root = swanctl_syntax::parse(text, path, files)?;
        if root.section("connections").is_some_and(|it| it.sections().count() > SOURCES_MAX) {
            return Err(too_large(path, SOURCES_MAX, "connections"));
        }
        let beside = directory.join("strongswan.conf");
        let daemon = if beside.exists() { beside } else { directory.join("../strongswan.conf") };
        resources.daemon = Daemon::read(&daemon, files, all);
        let sources = swanctl::read(&root, resources, all, &mut files.left_out, files.encoding);
        let named = swanctl::authority_files(&root, &sources);
        resources.certificates =
            Certificates::find(&Directories::of_swanctl(directory), &named, now_unix_s(), files);
        Ok(sources)
    }

    /// Reads an `ipsec.conf` and the secrets next to it: `ipsec.secrets`, or a `.secrets` file with
    /// the same stem.
    fn ipsec_conf(
        &mut self,
        text: &str,
        options: &ImportOptions,
    ) -> Result<Vec<Source>, ImportError> {
        let Self { path, directory, files, resources, all, guessed_dialect } = self;
        let sections = ipsec_syntax::parse(text, path, files)?;
        if sections.count(Kind::Conn) > SOURCES_MAX {
            return Err(too_large(path, SOURCES_MAX, "connections"));
        }
        let known = options.dialect.or_else(|| Dialect::of(&sections));
        let dialect = known.unwrap_or_else(|| Dialect::guess(&sections));
        *guessed_dialect = known.is_none().then_some(dialect);
        all.dialect = Some(dialect);
        if options.dialect.is_none() {
            let (own, other) = (dialect.name(), dialect.other().name());
            let option = other.to_lowercase();
            let doubt = if known.is_none() {
                ", which is a guess that affects the algorithms, PFS and which side is the gateway"
            } else {
                ""
            };
            all.remark(format!(
                "The file is interpreted as a {own} configuration{doubt}; if it comes from {other}, \
                 import with --dialect {option}."
            ));
        }
        let resolved = |kind| {
            let resolved = sections.resolved(kind, dialect);
            resolved.ok_or_else(|| {
                too_large(
                    path,
                    EXPANDED_BYTES_MAX >> 20,
                    "MiB of options, including inherited ones",
                )
            })
        };
        let setup: ipsec_syntax::Settings =
            resolved(Kind::Setup)?.into_iter().flat_map(|it| it.settings).collect();
        ipsec::setup(&setup, dialect, all, resources);
        if dialect == Dialect::StrongSwan {
            resources.daemon = Daemon::read(&directory.join("strongswan.conf"), files, all);
        }
        let named = ipsec::authorities(&resolved(Kind::Ca)?, all, resources);
        resources.certificates =
            Certificates::find(&Directories::of_ipsec(directory), &named, now_unix_s(), files);

        let beside = path.with_file_name("ipsec.secrets");
        let configured =
            setup.get("secretsfile").map(PathBuf::from).or(resources.daemon.secrets_file.take());
        let mut places = match configured.filter(|place| place.exists()) {
            Some(place) => vec![place],
            None => vec![beside.clone(), path.with_extension("secrets")],
        };
        places.dedup();
        for place in places.iter().filter(|place| place.exists()) {
            if let Some(text) = files.optional(place) {
                secrets::read(&text, place, 0, files, resources)?;
            }
        }
        let listen = setup.get("listen").map(String::as_str);
        let reader =
            ipsec::Reader { dialect, local: &options.local, listen, resources, files, all };
        let sources = reader.connections(&resolved(Kind::Conn)?);
        let needs_key = |source: &Source| {
            [source.local.method, source.remote.method].contains(&AuthMethod::Key)
        };
        if resources.keys.is_empty() && sources.iter().any(needs_key) {
            files.left_out.push(format!(
                "{}: no pre-shared key was found, although a connection needs one",
                beside.display()
            ));
        }
        Ok(sources)
    }
}

#[cfg(test)]
mod access_tests;
#[cfg(test)]
mod default_tests;
#[cfg(test)]
mod option_tests;
#[cfg(test)]
mod tests;
