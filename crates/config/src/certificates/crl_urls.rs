//! Parses the options with which a `[[ca]]` has its CRLs downloaded.

use crate::read::{Section, list, text};
use holdfast_cluster::limits::{CRL_URL_BYTES_MAX, CRLS_MAX};
use holdfast_options::daemon::ca as options;
use holdfast_pki::{CrlUrls, check_crl_url};
use toml::de::DeValue;

/// The maximum number of CRL URLs of one `[[ca]]`, so that the replicated state has room for the
/// CRLs of all entries and a delta CRL for each.
const URLS_MAX: usize = CRLS_MAX / crate::AUTHORITIES_MAX / 2;

/// Reads `crl_url` and `crl_refresh_s`. The caller fills in the name of the CA.
pub(super) fn read(s: &Section<'_, '_>) -> CrlUrls {
    let urls = s.optional(options::CRL_URL, urls).map(|it| it.value).unwrap_or_default();
    let refresh_s = s.number(options::CRL_REFRESH_S);
    CrlUrls { ca: String::new(), urls, refresh_s: refresh_s.value }
}

fn urls(value: &DeValue<'_>) -> Result<Vec<String>, String> {
    let urls = if value.as_array().is_some() { list(url)(value)? } else { vec![url(value)?] };
    if urls.len() > URLS_MAX {
        return Err(format!("has {} URLs, but at most {URLS_MAX} are allowed", urls.len()));
    }
    Ok(urls)
}

fn url(value: &DeValue<'_>) -> Result<String, String> {
    let url = text(value)?;
    check_crl_url(&url, CRL_URL_BYTES_MAX).map(|()| url)
}
