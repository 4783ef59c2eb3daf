//! Warnings about a configuration change that removes a CRL or installs an older one, which undoes
//! certificate revocations.

use holdfast_api::{Finding, FindingCode, Severity, quoted};
use holdfast_cluster::SettingMap;
use holdfast_config::shared::text_of;
use holdfast_options::daemon::ca;
use holdfast_pki::{CrlLoss, ItemKind, NewCrls, Trust, plain_pem};
use std::collections::BTreeSet;
use toml::Table;

/// Returns the quoted names of the CAs that use the CRL distribution points of certificates.
pub(crate) fn cas_that_use_points(settings: &SettingMap) -> Vec<String> {
    entries(settings).filter(|(_, it)| uses_points(it)).map(|(name, _)| quoted(&name)).collect()
}

/// Returns a warning for each CA whose CRL the new configuration `desired` removes or replaces by
/// an older one, and for each CRL download URL that it removes. A CA that is itself removed causes
/// no warning.
pub(crate) fn findings(in_force: &SettingMap, desired: &SettingMap) -> Vec<Finding> {
    let finding = |severity, name: &str, what: &str| {
        let what = format!("CA {}: {what}", quoted(&name));
        Finding::new(FindingCode::CredentialRevived, severity, what, "")
            .about([format!("ca.{name}")])
    };

    let texts: Vec<String> = crls(desired).map(|(_, _, text)| text).collect();
    let new = NewCrls::new(&texts);
    let kept: BTreeSet<_> = entries(desired).flat_map(|(_, entry)| ca_keys(&entry)).collect();
    let found = crls(in_force).filter_map(|(name, entry, text)| {
        let what = match new.loss(&text)? {
            CrlLoss::Older => {
                "the new CRL is older than the CRL that it replaces, so later revocations no longer apply"
            }
            CrlLoss::Removed if ca_keys(&entry).iter().any(|key| kept.contains(key)) => {
                "the CRL is removed, so its revocations no longer apply"
            }
            // The CA is removed together with its CRL.
            CrlLoss::Removed => return None,
        };
        Some(finding(Severity::Hazard, name, what))
    });
    let kept_urls: BTreeSet<_> = entries(desired).flat_map(|(_, entry)| urls(&entry)).collect();
    let mut found: Vec<Finding> = found.collect();
    for (name, entry) in entries(in_force) {
        for url in urls(&entry).into_iter().filter(|url| !kept_urls.contains(url)) {
            if ca_keys(&entry).iter().any(|key| kept.contains(key)) {
                // Another URL may serve the same CRL.
                let is_replaced =
                    entries(desired).any(|(other, it)| other == name && !urls(&it).is_empty());
                let severity = if is_replaced { Severity::Warning } else { Severity::Hazard };
                let what = format!(
                    "the URL {url} is removed, so the revocations in its downloaded CRL no longer apply"
                );
                found.push(finding(severity, name, &what));
            }
        }
    }

    let unchecked = entries(desired).filter(|(_, it)| !has_crls(it) && !uses_points(it));
    let unchecked: BTreeSet<_> = unchecked.flat_map(|(_, entry)| ca_keys(&entry)).collect();
    for (name, entry) in entries(in_force).filter(|(_, it)| uses_points(it)) {
        if ca_keys(&entry).iter().any(|key| unchecked.contains(key)) {
            let what = "the CRLs that its certificates name are turned off, so their revocations no longer apply";
            found.push(finding(Severity::Hazard, name, what));
        }
    }
    found
}

/// Returns whether a CA has a CRL or a URL for one.
fn has_crls(entry: &Table) -> bool {
    entry.contains_key(ca::CRL.name) || !urls(entry).is_empty()
}

/// Returns whether a CA takes its CRLs from the distribution points in the peers' certificates.
fn uses_points(entry: &Table) -> bool {
    [ca::CRL, ca::CRL_URL].iter().all(|it| !entry.contains_key(it.name))
}

/// Returns the `crl_url` option of an `[[authority]]` section, which is one URL or a list.
fn urls(entry: &Table) -> Vec<String> {
    let Some(value) = entry.get("crl_url") else { return Vec::new() };
    let values = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    values.iter().filter_map(toml::Value::as_str).map(str::to_owned).collect()
}

/// Returns the name and the options of each `[[authority]]` (CA) section of the configuration.
pub(crate) fn entries(settings: &SettingMap) -> impl Iterator<Item = (&str, Table)> {
    settings.iter().filter_map(|(name, setting)| {
        Some((ca::SECTION.entry_in(name)?, toml::from_str(text_of(setting)).ok()?))
    })
}

/// Returns the name, the options and the `crl` text of each `[[authority]]` that has a CRL.
fn crls(settings: &SettingMap) -> impl Iterator<Item = (&str, Table, String)> {
    entries(settings).filter_map(|(name, entry)| {
        let text = entry.get("crl")?.as_str()?.to_owned();
        Some((name, entry, text))
    })
}

/// Returns the hashes of the public keys in the certificates of an `[[authority]]` section, which
/// identify its CAs under any name.
pub(crate) fn ca_keys(entry: &Table) -> Vec<[u8; 20]> {
    let text = entry.get("certificate").and_then(toml::Value::as_str).unwrap_or_default();
    let pem = plain_pem(text.as_bytes(), ItemKind::Certificates, None);
    let trust = pem.ok().and_then(|pem| Trust::new(&[pem.text.as_bytes()], &[]).ok());
    trust.map(|trust| trust.key_hashes()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_config::shared::Document;
    use holdfast_ike::testing::certificates::{CA, OTHER_CA};
    use rcgen::{CertificateParams, Issuer, KeyPair, date_time_ymd};
    use std::path::Path;

    fn warnings(in_force: &SettingMap, desired: &SettingMap) -> Vec<String> {
        findings(in_force, desired).into_iter().map(|it| it.what).collect()
    }

    #[test]
    fn plan_warns_if_a_config_change_removes_a_crl_or_installs_an_older_one() {
        let issuer = Issuer::new(
            CertificateParams::default(),
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        );
        let [first, fourth] = [1_u64, 4].map(|number| {
            let crl = rcgen::CertificateRevocationListParams {
                this_update: date_time_ymd(2026, 1, 1),
                next_update: date_time_ymd(2120, 1, 1),
                crl_number: number.into(),
                issuing_distribution_point: None,
                revoked_certs: Vec::new(),
                key_identifier_method: rcgen::KeyIdMethod::Sha256,
            };
            crl.signed_by(&issuer).unwrap().pem().unwrap()
        });
        let entry = |name: &str, ca: &str, line: &str| {
            let text = format!("[[authority]]\nname = {name:?}\ncertificate = {ca:?}\n{line}\n");
            Document::parse(&text, Path::new("/")).unwrap().settings().clone()
        };
        let settings = |line: &str| entry("company", CA, line);
        let (renamed, replaced) = (entry("office", CA, ""), entry("company", OTHER_CA, ""));
        let both = format!("{first}{fourth}");
        let [first, fourth, both] =
            [first, fourth, both].map(|pem| settings(&format!("crl = {pem:?}")));
        let (without_crl, without_ca) = (settings(""), SettingMap::new());
        for (desired, expected) in [
            (&first, "the new CRL is older"),
            (&without_crl, "the CRL is removed"),
            (&renamed, "the CRL is removed"),
        ] {
            let output = warnings(&fourth, desired).join("\n");
            let expected = format!("CA \"company\": {expected}");
            assert!(output.starts_with(&expected), "{output}");
        }
        for (in_force, desired) in [
            (&first, &fourth),
            (&fourth, &fourth),
            (&fourth, &both),
            (&without_crl, &first),
            (&fourth, &without_ca),
            (&fourth, &replaced),
        ] {
            assert_eq!(warnings(in_force, desired).join("\n"), "");
        }
    }

    #[test]
    fn plan_warns_if_a_config_change_removes_a_crl_url_and_keeps_its_ca() {
        let settings = |urls: &str| {
            let text = format!("[[authority]]\nname = 'company'\ncertificate = {CA:?}\n{urls}\n");
            Document::parse(&text, Path::new("/")).unwrap().settings().clone()
        };
        let [none, one, two] = ["", "crl_url = 'http://a'", "crl_url = ['http://a', 'http://b']"];
        for (in_force, desired, url) in [(one, none, "http://a"), (two, one, "http://b")] {
            let found = warnings(&settings(in_force), &settings(desired));
            let expected = format!("CA \"company\": the URL {url} is removed");
            assert!(matches!(&found[..], [only] if only.starts_with(&expected)), "{found:?}");
        }
        assert_eq!(warnings(&settings(one), &settings(two)), [""; 0]);
        assert_eq!(warnings(&settings(one), &SettingMap::new()), [""; 0]);
    }

    #[test]
    fn turning_off_the_distribution_points_of_a_ca_is_a_hazard() {
        let settings = |urls: &str| {
            let text = format!("[[authority]]\nname = 'company'\ncertificate = {CA:?}\n{urls}\n");
            Document::parse(&text, Path::new("/")).unwrap().settings().clone()
        };
        let [points, off, own] = ["", "crl_url = []", "crl_url = 'http://a'"].map(settings);

        let hazards = |old, new| findings(old, new).iter().filter(|it| it.is_hazard()).count();
        assert_eq!(hazards(&points, &off), 1);
        assert_eq!([hazards(&points, &own), hazards(&off, &points), hazards(&off, &off)], [0; 3]);
    }
}
