//! Keeps this member's copy of the key of the gateway's CA current.
//!
//! The key is never in the replicated log. A member that lacks it asks the other members, with the
//! same proof that would obtain the key through an invitation.

use crate::cli::answer::Fault;
use crate::cli::commands::cluster::accept::Sponsor;
use crate::cli::render::escape;
use crate::cli::request::member_addresses;
use crate::common::joining::client::Client;
use crate::common::joining::machine::directory;
use crate::common::joining::{Request, Response};
use crate::common::pki::{CaKey, Pin, gateway_ca};
use crate::config::Config;
use holdfast_api::FailureCode;
use std::fs::File;
use std::path::Path;
use zeroize::Zeroizing;

/// Keeps other commands from replacing the key beside `config` until the result is dropped.
pub(in crate::cli) fn lock(config: &Path) -> Result<File, Fault> {
    let directory = directory(config);
    File::open(directory).and_then(|it| it.lock().map(|()| it)).map_err(|error| {
        let message = format!("cannot lock {}: {error}", directory.display());
        Fault::of(
            FailureCode::FileAccess,
            escape(&message),
            "run this command as root, and check --config",
        )
    })
}

/// Makes sure that the key of the CA in `chain` is beside `config`.
pub(in crate::cli) fn ensure(socket: &Path, config: &Path, chain: &str) -> Result<(), Fault> {
    obtain(socket, config, chain, true).map(drop)
}

/// Returns the key of the CA in `chain`. With `keeps`, a key from another member is also written.
pub(super) fn obtain(
    socket: &Path,
    config: &Path,
    chain: &str,
    keeps: bool,
) -> Result<Zeroizing<String>, Fault> {
    let (file, pin) = (config.with_file_name(gateway_ca::KEY_FILE), gateway_ca::ca_pin(chain));
    if let Some(key) = pin.and_then(|pin| gateway_ca::read_key(&file, pin)) {
        return Ok(key);
    }

    let key = pin.and_then(|pin| fetch(socket, config, pin)).ok_or_else(|| {
Fault::failure(
            "no member that answers has the current gateway-ca.key, or the certificate in use is from another CA",
            "start a member that has that file, or copy it here; if it is lost, run `holdfast credential renew --new-ca`; \
             install a certificate from another CA with `holdfast credential replace`",
        )
    })?;
    if keeps {
        super::write(&file, &key)?;
    }
    Ok(key)
}

fn fetch(socket: &Path, config: &Path, pin: Pin) -> Option<Zeroizing<String>> {
    let config = Config::load_own(config).ok()?;
    let (sponsor, members) = (Sponsor::load(&config).ok()?, member_addresses(socket).ok()?);
    CaKey::load_all(&config.cluster.ca).ok()?.iter().find_map(|ca| {
        let proof = sponsor.as_ref().filter(|it| it.ca == ca.pin()).map_or(ca.key(), |it| &it.key);
        let client = Client::new(ca.pin(), proof, Vec::new());
        members.iter().find_map(|member| {
            match client.exchange(*member, &Request::GatewayCaKey(pin)).ok()?.response {
                Response::GatewayCaKey(key) => {
                    Some(Zeroizing::new(key)).filter(|it| gateway_ca::is_key_of(it, pin))
                }
                _ => None,
            }
        })
    })
}
