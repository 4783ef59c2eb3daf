//! Commands that issue and rotate member certificates, and that force a quorum after a majority is
//! lost.

use crate::cli::answer::{Answer, Exit, Fault};
use crate::cli::arguments::{ForceArguments, MemberCertificateArguments, RenewArguments};
use crate::cli::request::{self, misunderstood};
use crate::common::pki::{self, CredentialFiles, PkiError};
use crate::common::store;
use crate::config::Config;
use holdfast_api::{ClusterStatusRequest, RequestKind, ResponseKind, TakeCertificates};
use serde_json::json;
use std::fmt::Write;
use std::io::ErrorKind;
use std::path::Path;

/// Issues a certificate for a new member.
pub(in crate::cli) fn certificate(arguments: &MemberCertificateArguments) -> Result<Answer, Fault> {
    let (id, address) = (arguments.member.id, arguments.member.address);
    let files = pki::issue(&arguments.dir, id).map_err(|error| {
        let next_action = match &error {
            PkiError::File { source, .. } if source.kind() == ErrorKind::AlreadyExists => {
                "this ID already has a certificate; for a new member choose an unused ID, and to renew the certificate \
                 move the old files out of the directory first"
            }
            _ => {
                "set --dir to the directory with the cluster's ca.pem and ca.key"
            }
        };
        Fault::failure(error, next_action)
    })?;
    let mut text = String::new();
    for file in &files {
        let _infallible = writeln!(text, "Wrote {}", file.display());
    }
    let _infallible = write!(
        text,
        "\nNext steps:\n\n\
         1. Copy these files to the new member: ca.pem, member-{id}.pem, member-{id}.key, and\n   \
         the holdfast.toml and *.psk files of a member that is not a witness.\n\
         2. Edit the new member's holdfast.toml. In [member], set id = {id}. In [cluster], set\n   \
         join = true, point certificate and key to the two new files, and add this entry\n   \
         to the list of members (or a [[cluster.member]] section, if the file uses those):\n     \
         {{ id = {id}, address = \"{address}\" }},\n\
         3. Start holdfastd on the new member.\n\
         4. Run this command on the owner:\n     \
         holdfast cluster add {id}={address}\n"
    );
    Answer::new(text, &json!({ "member": id, "files": files }))
}

/// Installs a new certificate on the running member or, with `--conclude`, removes the previous CA.
pub(in crate::cli) fn renew(socket: &Path, arguments: &RenewArguments) -> Result<Answer, Fault> {
    let config = Config::load_own(&arguments.config).map_err(|error| {
        Fault::failure(error, "give this member's configuration file with --config")
    })?;
    let cluster = &config.cluster;
    let files = CredentialFiles {
        ca: cluster.ca.clone(),
        certificate: cluster.certificate.clone(),
        key: cluster.key.clone(),
    };
    let (outcome, next_action) = match &arguments.folder {
        Some(folder) => (
            files.take(folder, &format!("member-{}", config.member.id)),
            "give the directory that contains ca.pem and this member's new certificate and key",
        ),
        None => {
            check_all_use_new_ca(socket)?;
            (files.conclude(), "check the files named by ca, certificate and key in [cluster]")
        }
    };
    let is_new = outcome.map_err(|error| Fault::failure(error, next_action))?;
    let ResponseKind::Done(done) =
        request::call(socket, RequestKind::TakeCertificates(TakeCertificates {}))?
    else {
        return Err(misunderstood());
    };
    let text = format!("Member {}: {}.", config.member.id, done.text);
    Answer::new(text, &json!({ "member": config.member.id, "changed": is_new }))
}

/// Checks that all members are connected and that no member or target still uses the previous CA.
/// Removing that CA would lock them out.
fn check_all_use_new_ca(socket: &Path) -> Result<(), Fault> {
    let answer = request::call(socket, RequestKind::ClusterStatus(ClusterStatusRequest {}))?;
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
            "these members or targets are not known to have a certificate from the new CA: {}",
            left.join(", ")
        ),
        next_action: "first run `holdfast cluster renew DIR` on each listed member, \
                      and `holdfast-target renew DIR` on each listed target"
            .to_owned(),
    })
}

/// Makes a stopped surviving member the only member of the cluster.
pub(in crate::cli) fn force_quorum(arguments: &ForceArguments) -> Result<Answer, Fault> {
    let config = Config::load_own(&arguments.config).map_err(|error| {
        Fault::failure(error, "fix the file, then verify it with `holdfast config check`")
    })?;
    if config.member.id != arguments.survivor {
        let message = format!(
            "{} is the configuration of member {}, not of member {}",
            arguments.config.display(),
            config.member.id,
            arguments.survivor
        );
        return Err(Fault::failure(
            message,
            "give the surviving member's configuration file with --config",
        ));
    }
    if config.is_witness() {
        return Err(Fault::failure(
            "a witness cannot form a cluster alone, because it cannot carry traffic",
            "run this command on a member that is not a witness; if only the witness is left, create a new cluster with `holdfast cluster new`",
        ));
    }
    let forced = store::force_quorum(&config.member.data_dir, &crate::common::replica::replica_config(&config, 0))
        .map_err(|error| {
            Fault::failure(error, "make sure that holdfastd is stopped, and check the Raft log with `holdfast store check`")
        })?;
    let text = format!(
        "Member {} is now the only member of the cluster (Raft log entry {}; forced quorums so far: {}). These member IDs can never be used again: {:?}. \
         All SAs were deleted.\nStart holdfastd on this member, then add members under new IDs.",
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
