//! The credentials of the benchmark's peers, and the matching configuration of each gateway.

use crate::clients::certificates::{create_ca, fault, named, names, rsa};
use crate::error::TestbedError;
use crate::peer::GATEWAY_IDENTITY;
use crate::swarm::{Credentials, INNER_PREFIX, Peer, SWARM_KEY, connection_table};
use crate::tool::write_file;
use crate::topology::COMMON;
use holdfast_ike::testing::{ClientConfig, EapPeer, certificates};
use rcgen::KeyPair;
use serde::Serialize;
use std::fmt::Write;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The way in which the peers authenticate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Method {
    /// A pre-shared key on both sides.
    Psk,
    /// Certificates with RSA-2048 keys on both sides.
    Rsa,
    /// Certificates with ECDSA P-256 keys on both sides.
    Ecdsa,
    /// EAP-MSCHAPv2 for the peer, and an RSA-2048 certificate for the gateway.
    Eap,
}

impl Method {
    /// All methods, in the order in which they are measured.
    pub const ALL: [Self; 4] = [Self::Psk, Self::Rsa, Self::Ecdsa, Self::Eap];

    /// Returns the method's name in the results.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Psk => "PSK",
            Self::Rsa => "RSA-2048",
            Self::Ecdsa => "ECDSA P-256",
            Self::Eap => "EAP-MSCHAPv2",
        }
    }

    fn new_key(self) -> Result<KeyPair, TestbedError> {
        match self {
            Self::Ecdsa => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(fault),
            Self::Psk | Self::Rsa | Self::Eap => rsa(),
        }
    }
}

/// The credentials of all peers for one method. The directory has `ca.pem`, `gateway.pem` and `gateway.key`.
#[derive(Debug)]
pub(super) struct Logins {
    pub(super) method: Method,
    dir: PathBuf,
    ca: String,
    /// The certificate and the key of each peer. No two certificates are equal, so no cache helps.
    peers: Vec<String>,
}

impl Logins {
    pub(super) fn create(method: Method, dir: &Path, peers: usize) -> Result<Self, TestbedError> {
        let issuer = create_ca(dir, "ca", method.new_key()?)?;
        let issue = |name: &str, key: &KeyPair| {
            let mut parameters = named(name);
            parameters.subject_alt_names = names(&[name], &[])?;
            Ok::<_, TestbedError>(parameters.signed_by(key, &issuer).map_err(fault)?.pem())
        };

        let (key, key_file) = (method.new_key()?, dir.join("gateway.key"));
        write_file(&dir.join("gateway.pem"), &issue(GATEWAY_IDENTITY, &key)?)?;
        write_file(&key_file, &key.serialize_pem())?;
        fs::set_permissions(&key_file, fs::Permissions::from_mode(0o600)).map_err(fault)?;

        let key = method.new_key()?;
        let of_peer = |index| Ok(issue(&Peer::usual(index).identity, &key)? + &key.serialize_pem());
        let peers = (0..peers).map(of_peer).collect::<Result<_, TestbedError>>()?;
        let ca = fs::read_to_string(dir.join("ca.pem")).map_err(fault)?;
        Ok(Self { method, dir: dir.to_owned(), ca, peers })
    }

    /// Returns Holdfast's sections for these peers.
    pub(super) fn holdfast_sections(&self) -> String {
        let (mut text, dir) = (connection_table(), self.dir.display());
        let auth = match self.method {
            Method::Psk => return text,
            Method::Rsa | Method::Ecdsa => "certificate",
            Method::Eap => "eap",
        };

        text = text.replace(&format!("psk = \"{SWARM_KEY}\""), &format!("auth = \"{auth}\""));
        let _ = write!(
            text,
            "[[ca]]\nname = 'ca'\ncertificate_file = '{dir}/ca.pem'\n[[credential]]\nname = 'gateway'\n\
             certificate_file = '{dir}/gateway.pem'\nkey_file = '{dir}/gateway.key'\n"
        );
        for name in self.users() {
            let _ = writeln!(text, "[[user]]\nname = '{name}'\npassword = '{SWARM_KEY}'");
        }
        text
    }

    /// Returns strongSwan's swanctl.conf for these peers.
    pub(super) fn swanctl_conf(&self) -> String {
        let dir = self.dir.display();
        let certificate = format!("auth = pubkey\n      certs = {dir}/gateway.pem");
        let (local, remote) = match self.method {
            Method::Psk => ("auth = psk", "auth = psk"),
            Method::Rsa | Method::Ecdsa => (certificate.as_str(), "auth = pubkey"),
            Method::Eap => (certificate.as_str(), "auth = eap-mschapv2\n      eap_id = %any"),
        };
        let mut users = String::new();
        for name in self.users() {
            let _ = writeln!(
                users,
                "  eap-{name} {{\n    id = {name}\n    secret = \"{SWARM_KEY}\"\n  }}"
            );
        }

        format!(
            "connections {{
  swarm {{
    version = 2
    local_addrs = {COMMON}
    proposals = aes256gcm16-prfsha256-x25519
    dpd_delay = 30s
    unique = never
    send_cert = always
    local {{
      {local}
      id = {GATEWAY_IDENTITY}
    }}
    remote {{
      {remote}
    }}
    children {{
      swarm {{
        local_ts = {COMMON}/32
        remote_ts = {INNER_PREFIX}
        esp_proposals = aes256gcm16
      }}
    }}
  }}
}}
authorities {{
  ca {{
    cacert = {dir}/ca.pem
  }}
}}
secrets {{
  ike-swarm {{
    secret = \"{SWARM_KEY}\"
  }}
{users}}}
"
        )
    }

    /// Puts the gateway's key where the strongSwan in `dir` looks for it.
    pub(super) fn install_key(&self, dir: &Path) -> Result<(), TestbedError> {
        let key = fs::read_to_string(self.dir.join("gateway.key")).map_err(fault)?;
        write_file(&dir.join("swanctl/private/gateway.key"), &key)
    }

    fn users(&self) -> impl Iterator<Item = String> {
        (0..self.peers.len()).filter(|_| self.method == Method::Eap).map(user_name)
    }
}

fn user_name(index: usize) -> String {
    format!("user{index}")
}

impl Credentials for Logins {
    fn give(&self, index: usize, config: &mut ClientConfig) {
        match self.method {
            Method::Psk => return,
            Method::Rsa | Method::Ecdsa => {
                let pem = self.peers.get(index);
                config.credential = pem.and_then(|pem| certificates::credential(pem).ok());
            }
            Method::Eap => config.eap = Some(EapPeer::new(&user_name(index), &[SWARM_KEY])),
        }
        config.trust = certificates::trust(&self.ca).ok();
        config.asks_for_certificate = true;
    }
}
