//! `holdfast credential renew --new-ca`: replaces the gateway's key, its CA and optionally its name.

use super::{RenewArguments, write};
use crate::cli::answer::{Fault, Outcome};
use crate::cli::bootstrap::{CERTIFICATE_FILE, PRIVATE_KEY_FILE};
use crate::cli::entries::{edit_request, option_of};
use crate::cli::settings::find;
use crate::common::own_file;
use crate::common::pki::gateway_ca::{self, GatewayCredential};
use crate::config::edit::{Editor, Entry, option_setting, setting_name};
use crate::config::files::{CERTIFICATE_BYTES_MAX, read_text};
use holdfast_ike::Identity;
use holdfast_options::daemon::{credential, ike};
use std::path::Path;
use time::OffsetDateTime;
use toml::Value;

/// Replaces the chain `old`, its key and its CA. The files are written first, so that the cluster
/// never uses a CA whose key is not on disk. An interrupted run can be repeated, because it needs
/// none of the previous keys.
pub(super) fn run(socket: &Path, read: u64, arguments: &RenewArguments, old: &str) -> Outcome {
    let RenewArguments { name, config, public, change, .. } = arguments;
    let previous = gateway_ca::public_name(old).ok_or_else(|| {
        Fault::failure(
            "the certificate in use was not created by `holdfast init`",
            "get a new key and certificate from your CA, and run `holdfast credential replace`",
        )
    })?;
    let names = Names { previous: &previous, public: public.as_deref().unwrap_or(&previous) };

    let try_again = "nothing was changed; try again";
    let new = gateway_ca::create(names.public, OffsetDateTime::now_utc())
        .map_err(|error| Fault::failure(error, try_again))?;
    let mut entry = Entry::named(credential::SECTION, name);
    entry.set(credential::CERTIFICATE, new.chain.as_str());
    entry.set(credential::KEY, new.key.as_str());
    // The setting must have the bytes that a reload of the files would give it.
    entry.embed_files(Path::new(".")).map_err(|what| Fault::failure(what, try_again))?;

    let mut request = edit_request(read, vec![entry.to_setting()]);
    let settings = find(socket, &[setting_name(ike::SECTION, "")])?;
    let identities = option_of(&settings, ike::SECTION, ike::LOCAL_ID);
    let renamed = identities.get(ike::LOCAL_ID).and_then(|it| names.renamed(it));
    let is_named = renamed.is_some()
        || identities.items(ike::LOCAL_ID).iter().any(|it| is_identity(it, names.public));
    request
        .settings
        .extend(renamed.map(|it| option_setting(ike::SECTION, ike::LOCAL_ID, Some(it))));

    // The name is compared, because an interrupted run leaves a certificate for another key.
    let chain = read_text(&config.with_file_name(CERTIFICATE_FILE), CERTIFICATE_BYTES_MAX).ok();
    let certified = chain.and_then(|it| gateway_ca::public_name(&it));
    let has_files = certified.is_some_and(|it| it == names.public || it == previous);

    let mut is_begun = false;
    let outcome =
        change.apply_after(socket, request, &setting_name(credential::SECTION, name), || {
            if let Some(ca_key) = &new.ca_key {
                write(&config.with_file_name(gateway_ca::KEY_FILE), ca_key)?;
            }
            is_begun = true;
            if has_files { install(config, &new, &names) } else { Ok(()) }
        });
    let repeat =
        "the previous key may still be in use; correct the problem and repeat this command";
    let mut answer = outcome.map_err(|fault| match is_begun {
        true => Fault { next_action: repeat.to_owned(), ..fault },
        false => fault,
    })?;

    if names.differ() && !is_named {
        answer.notes.push(format!(
            "warning: ike.local_id does not have the previous name, so it stays as it is; add {} to it",
            names.public
        ));
    }
    if change.dry_run {
        return Ok(answer);
    }

    answer.text += &format!(
        "\nThe gateway has a new key and a new CA. Within an hour, holdfast-renew.timer copies {} to the other full members.\n\
         Generate all profiles again with `holdfast client profile`, and remove the previous CA from every device.\n\
         Then write a new backup.",
        config.with_file_name(gateway_ca::KEY_FILE).display()
    );
    if names.differ() {
        answer.text += "\nRestart each member, so that it uses the new name.";
    }
    if !has_files {
        answer.notes.push(
            "warning: gateway.key on the member that ran `holdfast init` is still the previous key, and `holdfast config apply --force` with that member's file would bring it back"
                .to_owned(),
        );
    }
    Ok(answer)
}

/// Replaces the certificate and the key that the file `config` names, and makes its identity fit.
fn install(config: &Path, new: &GatewayCredential, names: &Names<'_>) -> Result<(), Fault> {
    write(&config.with_file_name(PRIVATE_KEY_FILE), &new.key)?;
    write(&config.with_file_name(CERTIFICATE_FILE), &new.chain)?;
    if !names.differ() {
        return Ok(());
    }

    let rename = |file: &mut Editor| {
        if let Some(renamed) =
            file.get(ike::SECTION, ike::LOCAL_ID).and_then(|it| names.renamed(it))
        {
            file.set(ike::SECTION, ike::LOCAL_ID, renamed);
        }
    };
    own_file::edit(config, None, rename).map_err(|error| {
        Fault::failure(format_args!("cannot edit {}: {error}", config.display()), "")
    })
}

/// The gateway's public name before and after the change.
struct Names<'a> {
    previous: &'a str,
    public: &'a str,
}

impl Names<'_> {
    fn differ(&self) -> bool {
        self.previous != self.public
    }

    /// Returns a value of `local_id` with the new name in place of the previous one, if that changes it.
    fn renamed(&self, identities: &Value) -> Option<Value> {
        let rename = |it: &Value| {
            if is_identity(it, self.previous) { self.public.into() } else { it.clone() }
        };
        let renamed = match identities {
            Value::Array(all) => Value::Array(all.iter().map(rename).collect()),
            one => rename(one),
        };
        Some(renamed).filter(|it| self.differ() && it != identities)
    }
}

/// Returns whether an identity is the DNS name or the address `public`, in any spelling.
fn is_identity(identity: &Value, public: &str) -> bool {
    match identity.as_str().map(|it| it.trim().parse::<Identity>()) {
        Some(Ok(Identity::Fqdn(name))) => name.eq_ignore_ascii_case(public),
        Some(Ok(Identity::Ipv4(address))) => public.parse() == Ok(address),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renaming_a_gateway_finds_its_identity_in_every_spelling_and_keeps_the_others() {
        for (previous, old, new) in [
            ("a.org", "'@a.org'", Some("'b.net'")),
            ("a.org", "['x.a.org', 'fqdn:A.org']", Some("['x.a.org', 'b.net']")),
            ("192.0.2.1", "'ipv4:192.0.2.1'", Some("'b.net'")),
            ("a.org", "['keyid:a.org', 'ann@a.org']", None),
            ("b.net", "'@b.net'", None),
        ] {
            let renamed = Names { previous, public: "b.net" }.renamed(&old.parse().unwrap());
            assert_eq!(renamed, new.map(|it| it.parse().unwrap()), "{old}");
        }
    }
}
