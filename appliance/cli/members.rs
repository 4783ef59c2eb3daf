//! Certificates of new members, and the override after the loss of a quorum.

use super::answer::{Answer, Exit, Fault};
use super::arguments::{ForceArguments, MemberCertificateArguments, RenewArguments};
use super::ask::{self, misunderstood};
use crate::config::Config;
use crate::pki::{self, PkiError, ProofFiles};
use crate::{daemon, store};
use holdfast_api::{ClusterStatusRequest, RequestKind, ResponseKind, TakeCertificates};
use serde_json::json;
use std::fmt::Write;
use std::io::ErrorKind;
use std::path::Path;

/// Makes one more member's certificate.
pub(super) fn certificate(arguments: &MemberCertificateArguments) -> Result<Answer, Fault> {
    let (id, address) = (arguments.member.id, arguments.member.address);
    let files = pki::issue(&arguments.dir, id).map_err(|error| {
        let next_action = match &error {
            PkiError::File { source, .. } if source.kind() == ErrorKind::AlreadyExists => {
                "there is one already; an id is used once in the life of a cluster"
            }
            _ => {
                "name the folder with ca.pem and ca.key that `holdfast cluster new` or `init` made"
            }
        };
        Fault::failure(error, next_action)
    })?;
    let mut text = String::new();
    for file in &files {
        let _infallible = writeln!(text, "wrote {}", file.display());
    }
    let _infallible = write!(
        text,
        "\nGive the new member a copy of another full member's holdfast.toml and *.psk, with ca.pem, \
         member-{id}.pem and member-{id}.key. In its holdfast.toml set id = {id} in [member]; in [cluster] \
         join = true and these two file names; and add to the list of members:\n\n  \
         {{ id = {id}, address = \"{address}\" }},\n\n(or a section [[cluster.member]], if the file has \
         those). Start holdfastd there. Then, at the owner:\n\nholdfast cluster add {id}={address}\n"
    );
    Answer::new(text, &json!({ "member": id, "files": files }))
}

/// Has a member prove itself with another certificate, while it runs.
pub(super) fn renew(socket: &Path, arguments: &RenewArguments) -> Result<Answer, Fault> {
    let config = Config::load_own(&arguments.config)
        .map_err(|error| Fault::failure(error, "name the member's configuration with --config"))?;
    let cluster = &config.cluster;
    let files = ProofFiles {
        ca: cluster.ca.clone(),
        certificate: cluster.certificate.clone(),
        key: cluster.key.clone(),
    };
    let (outcome, next_action) = match &arguments.folder {
        Some(folder) => (
            files.take(folder, &format!("member-{}", config.member.id)),
            "name the folder with ca.pem and this member's two files",
        ),
        None => {
            everybody_has_new_ones(socket)?;
            (files.conclude(), "check the files that [cluster] names")
        }
    };
    let is_new = outcome.map_err(|error| Fault::failure(error, next_action))?;
    let ResponseKind::Done(done) =
        ask::call(socket, RequestKind::TakeCertificates(TakeCertificates {}))?
    else {
        return Err(misunderstood());
    };
    let text = format!("Member {}: {}.", config.member.id, done.text);
    Answer::new(text, &json!({ "member": config.member.id, "changed": is_new }))
}

/// Nobody may be left out for showing a certificate of an authority that is believed no more.
fn everybody_has_new_ones(socket: &Path) -> Result<(), Fault> {
    let answer = ask::call(socket, RequestKind::ClusterStatus(ClusterStatusRequest {}))?;
    let ResponseKind::ClusterStatus(status) = answer else { return Err(misunderstood()) };
    let away = status.members.iter().filter(|member| !member.this && !member.connected);
    let away = away.map(|member| format!("member {} (not connected)", member.member));
    let left: Vec<String> = status.of_former_authority.iter().cloned().chain(away).collect();
    if left.is_empty() {
        return Ok(());
    }
    Err(Fault {
        exit: Exit::Degraded,
        message: format!(
            "not every one has a certificate of the new authority: {}",
            left.join(", ")
        ),
        next_action: "give each its new certificate first: `holdfast cluster renew DIR` there, \
                      or `holdfast-target renew DIR`"
            .to_owned(),
    })
}

/// Makes a stopped survivor the whole cluster.
pub(super) fn force_quorum(arguments: &ForceArguments) -> Result<Answer, Fault> {
    let config = Config::load_own(&arguments.config).map_err(|error| {
        Fault::failure(error, "correct the file; `holdfast config check` looks again")
    })?;
    if config.member.id != arguments.survivor {
        let message = format!(
            "{} is of member {}, not of member {}",
            arguments.config.display(),
            config.member.id,
            arguments.survivor
        );
        return Err(Fault::failure(message, "name the configuration of the survivor"));
    }
    if config.is_witness() {
        return Err(Fault::failure(
            "a witness cannot be the whole cluster: it owns nothing",
            "force a full member; if only the witness is left, begin a new cluster",
        ));
    }
    let forced = store::force_quorum(&config.member.data_dir, &daemon::replica_config(&config, 0))
        .map_err(|error| {
            Fault::failure(error, "stop holdfastd first; `holdfast store check` looks at the log")
        })?;
    let text = format!(
        "Member {} is the whole cluster from entry {} on (generation {}). Members {:?} are \
         retired. Every SA was dropped.\nStart holdfastd here, then add members under new ids.",
        arguments.survivor, forced.index, forced.generation, forced.retired
    );
    let value = json!({
        "survivor": arguments.survivor,
        "index": forced.index,
        "generation": forced.generation,
        "retired": forced.retired,
    });
    Answer::new(text, &value)
}
