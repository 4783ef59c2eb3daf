//! The flags of `holdfast connection add`, `set` and `copy`, in the order of a parameter sheet.

use super::access::AccessArguments;
use super::algorithms::Phase;
use crate::cli::answer::Fault;
use crate::cli::entries::OptionEdits;
use crate::cli::render::escape;
use crate::cli::settings::read_key;
use crate::config::edit::{AlgorithmKind, Entry};
use clap::{Args, ValueEnum};
use holdfast_options::daemon::connection;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub(super) struct Fields {
    /// The public address or DNS name of the peer's gateway. May be repeated.
    #[arg(long, aliases = ["peer", "peer-address"], value_name = "ADDRESS")]
    remote_address: Vec<String>,
    /// Accept only peers with this IKE identity.
    #[arg(long, value_name = "ID")]
    remote_id: Option<String>,
    /// The IKE identity that this gateway sends. The default is `ike.local_id`.
    #[arg(long, value_name = "ID")]
    local_id: Option<String>,
    /// The file that contains the pre-shared key. Use `-` for standard input.
    #[arg(long, value_name = "FILE")]
    pub(super) psk_file: Option<PathBuf>,
    /// The remote traffic selector: the peer's network inside the tunnel, such as 10.78.0.0/16. May
    /// be repeated.
    #[arg(long, alias = "remote-subnet", value_name = "NETWORK")]
    pub(super) remote_ts: Vec<String>,
    /// The local traffic selector: a network that the peer reaches, such as 10.0.1.0/24. May be
    /// repeated. The default is the service addresses, which a new gateway from `holdfast init` lacks.
    #[arg(long, alias = "local-subnet", value_name = "NETWORK")]
    local_ts: Vec<String>,
    /// The phase 1 encryption, such as AES-256 or aes256gcm. Separate several algorithms with commas.
    #[arg(long, value_name = "ALGORITHM")]
    ike_encryption: Vec<String>,
    /// The phase 1 integrity algorithm, such as SHA-256. Without --ike-prf, it is also the PRF.
    #[arg(long, value_name = "ALGORITHM")]
    ike_integrity: Vec<String>,
    /// The phase 1 pseudorandom function (PRF), such as SHA-384.
    #[arg(long, value_name = "ALGORITHM")]
    ike_prf: Vec<String>,
    /// The phase 1 Diffie-Hellman group, such as 14, dh14 or modp2048.
    #[arg(long, value_name = "GROUP")]
    ike_dh: Vec<String>,
    /// The phase 1 lifetime, such as 28800 (seconds) or 8h.
    #[arg(long, value_name = "TIME")]
    ike_lifetime: Option<String>,
    /// The phase 2 encryption.
    #[arg(long, value_name = "ALGORITHM")]
    esp_encryption: Vec<String>,
    /// The phase 2 integrity algorithm, which AES-GCM does not need.
    #[arg(long, value_name = "ALGORITHM")]
    esp_integrity: Vec<String>,
    /// The phase 2 Diffie-Hellman group for perfect forward secrecy, or `none`.
    #[arg(long, value_name = "GROUP")]
    pfs: Vec<String>,
    /// The phase 2 lifetime, such as 3600 (seconds) or 1h.
    #[arg(long, alias = "esp-lifetime", value_name = "TIME")]
    child_lifetime: Option<String>,
    /// The dead peer detection interval, such as 10s, or 0 for none.
    #[arg(long, value_name = "TIME")]
    dpd: Option<String>,
    /// The side that initiates the tunnel. The peer always may, and this gateway needs
    /// --remote-address.
    #[arg(long, alias = "start", value_name = "SIDE", ignore_case = true)]
    initiator: Option<Initiator>,
    #[command(flatten)]
    access: AccessArguments,
    #[command(flatten)]
    edits: OptionEdits,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Initiator {
    Us,
    Peer,
    OnTraffic,
}

impl Initiator {
    /// Returns the value of the option `start`.
    const fn start(self) -> &'static str {
        match self {
            Self::Us => "now",
            Self::Peer => "never",
            Self::OnTraffic => "on-traffic",
        }
    }
}

impl Fields {
    /// Writes the given flags into a connection.
    pub(super) fn apply(&self, entry: &mut Entry) -> Result<(), Fault> {
        let mut edits = self.edits.clone();
        for name in &mut edits.unset {
            *name = option_to_unset(name)?.to_owned();
        }

        edits.apply(connection::SECTION, entry, |entry| {
            self.access.apply(entry);
            self.apply_options(entry)?;
            self.apply_algorithms(entry)
        })
    }

    fn apply_options(&self, entry: &mut Entry) -> Result<(), Fault> {
        let key = self.psk_file.as_deref().map(read_key).transpose()?;
        entry.update(connection::PSK_HEX, key.map(hex::encode));
        entry.update(connection::REMOTE_ID, self.remote_id.as_deref());
        entry.update(connection::LOCAL_ID, self.local_id.as_deref());
        entry.update(connection::START, self.initiator.map(Initiator::start));

        let spelled = [
            (connection::REMOTE_ADDRESSES, self.remote_address.as_slice()),
            (connection::REMOTE_TS, self.remote_ts.as_slice()),
            (connection::LOCAL_TS, self.local_ts.as_slice()),
            (connection::IKE_LIFETIME_S, self.ike_lifetime.as_slice()),
            (connection::CHILD_LIFETIME_S, self.child_lifetime.as_slice()),
            (connection::DPD_INTERVAL_S, self.dpd.as_slice()),
        ];
        for (option, values) in spelled.into_iter().filter(|(_, values)| !values.is_empty()) {
            entry.set_spelled(option, &values.join(",")).map_err(|what| {
                Fault::usage(escape(&what), "see the examples in `holdfast connection add --help`")
            })?;
        }
        Ok(())
    }

    fn apply_algorithms(&self, entry: &mut Entry) -> Result<(), Fault> {
        use AlgorithmKind::{Encryption, Group, Integrity, Prf};

        let ike = [
            ("--ike-encryption", Encryption, &self.ike_encryption[..]),
            ("--ike-integrity", Integrity, &self.ike_integrity[..]),
            ("--ike-prf", Prf, &self.ike_prf[..]),
            ("--ike-dh", Group, &self.ike_dh[..]),
        ];
        let esp = [
            ("--esp-encryption", Encryption, &self.esp_encryption[..]),
            ("--esp-integrity", Integrity, &self.esp_integrity[..]),
            ("--pfs", Group, &self.pfs[..]),
        ];
        Phase::Ike.edit(entry, &ike)?;
        Phase::Esp.edit(entry, &esp)
    }
}

/// Lets `--unset` name an option by the flag that sets it.
fn option_to_unset(name: &str) -> Result<&str, Fault> {
    Ok(match name.replace('_', "-").as_str() {
        "remote-address" => connection::REMOTE_ADDRESSES.name,
        "ike-lifetime" => connection::IKE_LIFETIME_S.name,
        "child-lifetime" => connection::CHILD_LIFETIME_S.name,
        "dpd" => connection::DPD_INTERVAL_S.name,
        "initiator" => connection::START.name,
        "group" => connection::GROUPS.name,
        "allowed-source" => connection::ALLOWED_SOURCES.name,
        "ike-encryption" | "ike-integrity" | "ike-prf" | "ike-dh" | "esp-encryption"
        | "esp-integrity" | "pfs" => {
            return Err(Fault::usage(
                format!("--unset {name}: this is only a part of the proposals"),
                "unset ike_proposals or esp_proposals as a whole, or use --pfs none",
            ));
        }
        _ => name,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        fields: Fields,
    }

    fn edit(entry: &mut Entry, line: &str) -> Result<(), Fault> {
        Flags::parse_from(format!("set {line}").split(' ')).fields.apply(entry)
    }

    #[test]
    fn each_algorithm_flag_changes_only_its_own_part_of_the_proposals() {
        let mut entry = Entry::new(connection::SECTION);
        for (line, expected) in [
            ("--pfs 19", "aes256gcm16-aes128gcm16-ecp256 aes256-aes128-sha256-ecp256"),
            ("--esp-encryption AES-256,aes128gcm", "aes256-sha256-ecp256 aes128gcm16-ecp256"),
            ("--esp-integrity SHA2-512 --pfs none", "aes256-sha512 aes128gcm16"),
            ("--esp-encryption aes256gcm --esp-integrity SHA-256", "aes256gcm16"),
            ("--unset esp_proposals", ""),
            (
                "--ike-encryption aes256gcm --ike-prf SHA384 --ike-dh 20",
                "aes256gcm16-prfsha384-ecp384",
            ),
            (
                "--ike-integrity none --ike-dh dh14 --ike-dh 19",
                "aes256gcm16-prfsha384-modp2048-ecp256",
            ),
            ("--ike-encryption AES-128 --ike-integrity SHA-256", "aes128-sha256-modp2048-ecp256"),
        ] {
            edit(&mut entry, line).unwrap();
            let both = [connection::IKE_PROPOSALS, connection::ESP_PROPOSALS];
            let texts = both.iter().flat_map(|it| entry.items(it)).filter_map(|it| it.as_str());
            assert_eq!(Vec::from_iter(texts).join(" "), expected, "{line}");
        }
    }

    #[test]
    fn unset_accepts_the_name_of_a_flag() {
        let mut entry = Entry::new(connection::SECTION);
        edit(&mut entry, "--dpd 5s --group staff --ike-lifetime 8h").unwrap();
        edit(&mut entry, "--unset dpd --unset group").unwrap();

        assert_eq!(entry.to_setting().text.unwrap(), "ike_lifetime_s = 28800\n");
        assert!(edit(&mut entry, "--unset pfs").unwrap_err().next_action.contains("--pfs none"));
    }

    #[test]
    fn unusable_algorithms_are_refused_with_the_flag_to_correct() {
        for line in [
            "--ike-encryption 3des",
            "--ike-encryption SHA-256",
            "--ike-dh none",
            "--esp-encryption none",
            "--esp-integrity none",
            "--pfs yes",
        ] {
            let fault = edit(&mut Entry::new(connection::SECTION), line).unwrap_err().to_string();
            assert!(fault.contains(line.split(' ').next().unwrap()), "{line}: {fault}");
        }
    }
}
