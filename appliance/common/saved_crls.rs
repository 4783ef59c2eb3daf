//! The CRL distribution points in a backup, and the file in which a restore gives them to the daemon.

use crate::config::files::{CONFIG_BYTES_MAX, read_plain};
use holdfast_member::SavedCrl;
use openssl::base64;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::Path;

/// The name of the file, which is beside the configuration file.
pub(crate) const FILE: &str = "restored-crls.json";

/// A [`SavedCrl`] as JSON.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct EncodedCrl {
    pub(crate) name: String,
    unix_s: u64,
    base64: String,
}

impl From<SavedCrl> for EncodedCrl {
    fn from(SavedCrl { name, bytes, unix_s }: SavedCrl) -> Self {
        Self { name, unix_s, base64: base64::encode_block(&bytes) }
    }
}

/// Reads the file beside the configuration file `config`. Only a restored gateway has one.
pub(crate) fn load(config: &Path) -> io::Result<Vec<SavedCrl>> {
    let text = match read_plain(&config.with_file_name(FILE), CONFIG_BYTES_MAX) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        read => read?,
    };

    let decode = |EncodedCrl { name, unix_s, base64 }| {
        Ok(SavedCrl { name, unix_s, bytes: base64::decode_block(&base64)? })
    };
    serde_json::from_slice::<Vec<EncodedCrl>>(&text)?.into_iter().map(decode).collect()
}
