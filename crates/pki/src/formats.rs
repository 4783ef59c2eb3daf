//! Converts certificates, private keys and CRLs from common file formats to plain PEM.
//!
//! The input can be DER, PEM (even indented, on one line, or without its BEGIN line), PKCS#7,
//! PKCS#12, or OpenSSL's TRUSTED CERTIFICATE. Every release can read the output, which needs no
//! passphrase. Whatever looks like a certificate or a CRL is either in the output or reported.

use crate::certificate::Certificate;
use crate::trust::is_der;
use crate::{FileError, PkiError, Place};
use openssl::base64::{decode_block, encode_block};
use openssl::error::ErrorStack;
use openssl::pkcs7::Pkcs7;
use openssl::pkcs12::Pkcs12;
use openssl::pkey::{PKey, Private};
use openssl::x509::X509Ref;
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::{PemObject, SectionKind};
use std::collections::{BTreeMap, BTreeSet};
use x509_parser::der_parser::asn1_rs::{Any, Class, Tag};
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate};
use zeroize::Zeroizing;

const BEGIN: &str = "-----BEGIN ";
const DASHES: &str = "-----";
const CERTIFICATE: &str = "CERTIFICATE";
/// The label with which the rotation of a cluster's CA keeps a certificate that it no longer trusts.
const FORMER_CERTIFICATE: &str = "FORMER CERTIFICATE";
const CRL: &str = "X509 CRL";
const KEY: &str = "PRIVATE KEY";
/// The length from which a word in a certificate or key file is assumed to be Base64 rather than
/// prose.
const BASE64_WORD_LEN: usize = 40;
/// The maximum number of certificates, keys or CRLs read from one file: as many small CRLs as fit
/// into one CA entry of the configuration.
const ITEMS_MAX: usize = 4_096;
/// The maximum number of unused parts that are reported for one file.
const UNUSED_MAX: usize = 16;
/// The beginning of the comment that stands for an unused part in a converted file. The cluster gets
/// only the converted text, and could not report the part otherwise.
const UNUSED_COMMENT: &str = "# Not used from the original file: line ";
/// The end of that comment if the part only lacked a line break.
const JOINED_REMARK: &str = ", which lacked a line break";
const COMMENT_MARKS: [&str; 3] = ["#", ";", "//"];

/// The kind of item to extract from a file: certificates, private keys or CRLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ItemKind {
    /// Extract the certificates from a file, and any CRLs in the same file.
    Certificates,
    /// Extract the private keys from a file.
    Keys,
    /// Extract the certificate revocation lists from a file.
    Crls,
}

impl ItemKind {
    fn takes(self, label: &str) -> bool {
        label.ends_with(match self {
            Self::Certificates => CERTIFICATE,
            Self::Keys => KEY,
            Self::Crls => CRL,
        })
    }

    /// Returns whether a PEM item with this label is kept although it is not of the kind
    /// (certificates, keys or CRLs) that is being read from a file. CRLs among certificates are
    /// kept, because dropping them would admit revoked peers.
    fn keeps(self, label: &str) -> bool {
        self == Self::Certificates && Self::Crls.takes(label)
    }

    const fn malformed(self) -> PkiError {
        match self {
            Self::Certificates => PkiError::Malformed,
            Self::Keys => PkiError::MalformedKey,
            Self::Crls => PkiError::Crl,
        }
    }

    const fn missing(self) -> PkiError {
        match self {
            Self::Certificates => PkiError::Missing,
            Self::Keys => PkiError::NoKey,
            Self::Crls => PkiError::Crl,
        }
    }
}

/// The certificates, private keys or CRLs of a file.
pub struct PlainPem {
    /// The items as plain PEM.
    pub text: Zeroizing<String>,
    /// The parts of the file that are not used, which the caller must report.
    pub unused: Vec<FileError>,
}

impl std::fmt::Debug for PlainPem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PlainPem").field("unused", &self.unused).finish_non_exhaustive()
    }
}

impl PlainPem {
    /// Returns the text if it has everything that the file has.
    ///
    /// # Errors
    /// Returns the first unused part.
    pub fn whole(self) -> Result<Zeroizing<String>, FileError> {
        self.unused.first().map_or(Ok(self.text), |unused| Err(*unused))
    }
}

/// Returns a file's certificates, private keys or CRLs, as `wanted` selects, as plain PEM. A file
/// that already is plain PEM is returned unchanged, so that it still equals what earlier releases
/// have stored, unless that would put a private key among certificates or CRLs.
///
/// If a file has a CA certificate in plain PEM, only its plain certificates are taken, and the others
/// are reported as unused. Earlier releases read no others, so operators have disabled CAs by
/// indenting them or by putting anything before the BEGIN line.
///
/// # Errors
/// The file has no wanted item, is damaged, needs another passphrase, or is encrypted with an
/// obsolete cipher.
pub fn plain_pem(
    bytes: &[u8],
    wanted: ItemKind,
    passphrase: Option<&str>,
) -> Result<PlainPem, FileError> {
    // The openssl crate panics on such a passphrase.
    if passphrase.is_some_and(|it| it.contains('\0')) {
        return Err(FileError { place: Place::File, cause: PkiError::WrongPassphrase });
    }
    let text = Zeroizing::new(String::from_utf8_lossy(bytes).into_owned());
    let plain = strict(&text, ItemKind::Certificates).unwrap_or_default();
    let has_plain_ca = wanted == ItemKind::Certificates
        && plain.iter().any(|der| Certificate::parse(der).is_ok_and(|it| it.is_ca));
    let is_text = text.as_bytes() == bytes;

    let mut found = Found { passphrase, has_plain_ca, is_text, ..Found::new(wanted) };
    found.add_file(bytes, &text).map_err(|cause| FileError { place: found.place, cause })?;
    if has_plain_ca {
        found.keep_only(plain);
    }
    found.check()?;

    // Only one key is needed, and its file may also hold certificates in any form.
    if wanted == ItemKind::Keys {
        found.unused.clear();
    }
    let unused = found.unused.iter().map(|line| found.unused_at(*line)).collect();
    let text = if found.is_plain(&text) { text } else { found.to_pem() };
    Ok(PlainPem { text, unused })
}

/// Returns the CRLs in a server's response as DER, without parsing them. The response may be
/// encoded like a file.
pub(crate) fn downloaded_crls(bytes: &[u8]) -> Result<Vec<Vec<u8>>, PkiError> {
    let mut found = Found { is_download: true, ..Found::new(ItemKind::Crls) };
    found.add_file(bytes, &String::from_utf8_lossy(bytes))?;
    if found.items.is_empty() {
        return Err(PkiError::Crl);
    }
    Ok(found.items.into_iter().map(|mut it| std::mem::take(&mut *it.der)).collect())
}

/// Returns the certificates, keys or CRLs of this kind that a strict PEM parser finds, or `None` if
/// it refuses the text.
fn strict(text: &str, wanted: ItemKind) -> Option<Vec<Zeroizing<Vec<u8>>>> {
    let mut items = Vec::new();
    for section in <(SectionKind, Vec<u8>)>::pem_slice_iter(text.as_bytes()) {
        let (kind, der) = section.ok()?;
        let der = Zeroizing::new(der);
        let kind = match kind {
            SectionKind::Certificate => ItemKind::Certificates,
            SectionKind::Crl => ItemKind::Crls,
            SectionKind::PrivateKey | SectionKind::RsaPrivateKey | SectionKind::EcPrivateKey => {
                ItemKind::Keys
            }
            _ => continue,
        };
        items.extend((kind == wanted).then_some(der));
    }
    Some(items)
}

/// Appends `der` to `pem` as one PEM section with the given label and headers.
pub(crate) fn write_pem(pem: &mut String, label: &str, headers: &str, der: &[u8]) {
    pem.extend([BEGIN, label, DASHES, "\n", headers]);
    for line in der.chunks(48) {
        pem.extend([Zeroizing::new(encode_block(line)).as_str(), "\n"]);
    }
    pem.extend(["-----END ", label, DASHES, "\n"]);
}

/// A certificate, key or CRL with its PEM label.
struct Item {
    label: String,
    der: Zeroizing<Vec<u8>>,
    place: Place,
}

/// The certificates, keys or CRLs extracted from one file.
struct Found<'a> {
    wanted: ItemKind,
    passphrase: Option<&'a str>,
    items: Vec<Item>,
    /// The position of the part that is being read.
    place: Place,
    /// The lines at which unused parts begin.
    unused: BTreeSet<usize>,
    /// The lines on which a PEM section follows the end of another file.
    joined: BTreeSet<usize>,
    /// Whether the file is valid UTF-8, so that it cannot hold intact DER.
    is_text: bool,
    /// The CRLs found in a file from which certificates are being read.
    crls: Vec<Zeroizing<Vec<u8>>>,
    /// Whether the file has a CA certificate in standard PEM, so that certificates in any other
    /// encoding are not used. A damaged part then counts as unused too, and not as an error.
    has_plain_ca: bool,
    /// The first TRUSTED CERTIFICATE section that was left out because its trust settings mark it
    /// as rejected.
    rejected: Option<Place>,
    /// Whether the data is a downloaded CRL, so that every DER value in it is treated as a CRL. A
    /// server must not make the gateway open a PKCS#12 bundle, whose key derivation can take
    /// arbitrarily long.
    is_download: bool,
}

impl Found<'_> {
    const fn new(wanted: ItemKind) -> Self {
        Self {
            wanted,
            passphrase: None,
            items: Vec::new(),
            place: Place::File,
            unused: BTreeSet::new(),
            joined: BTreeSet::new(),
            is_text: false,
            crls: Vec::new(),
            has_plain_ca: false,
            rejected: None,
            is_download: false,
        }
    }

    /// Extracts the certificates, keys or CRLs from the whole content of a file, which is given
    /// both as bytes and as text.
    fn add_file(&mut self, bytes: &[u8], text: &str) -> Result<(), PkiError> {
        if text.contains(BEGIN) {
            self.add_mixed(bytes)
        } else if is_der(bytes) {
            self.add_der(bytes)
        } else if let Some(der) = decoded(text).filter(|der| is_der(der)) {
            self.add_der(&der)
        } else {
            self.search_unused(text, 1);
            Ok(())
        }
    }

    fn mark_unused(&mut self, place: Place) {
        self.unused.insert(if let Place::Line(line) = place { line } else { 1 });
        if self.unused.len() > UNUSED_MAX {
            self.unused.pop_last();
        }
    }

    fn unused_at(&self, line: usize) -> FileError {
        let is_joined = self.joined.contains(&line);
        let cause = if is_joined { PkiError::LineBreakMissing } else { PkiError::NotPlain };
        FileError { place: Place::Line(line), cause }
    }

    /// Replaces the certificates with the `plain` ones, and marks the others as unused.
    fn keep_only(&mut self, plain: Vec<Zeroizing<Vec<u8>>>) {
        let all = std::mem::take(&mut self.items);
        let mut places = BTreeMap::new();
        let used: BTreeSet<&[u8]> = plain.iter().map(|der| der.as_slice()).collect();
        for Item { label, der, place } in &all {
            places.entry(der.as_slice()).or_insert(*place);
            if label != FORMER_CERTIFICATE && !used.contains(der.as_slice()) {
                self.mark_unused(*place);
            }
        }

        for der in plain {
            let place = places.get(der.as_slice()).copied().unwrap_or(Place::File);
            self.items.push(Item { label: CERTIFICATE.to_owned(), der, place });
        }
    }

    /// Refuses a file without any wanted item, or with a malformed certificate.
    fn check(&self) -> Result<(), FileError> {
        let first_unused = self.unused.first().map(|line| self.unused_at(*line));
        if self.items.is_empty() {
            let rejected =
                self.rejected.map(|place| FileError { place, cause: PkiError::Rejected });
            let missing = FileError { place: Place::File, cause: self.wanted.missing() };
            return Err(rejected.or(first_unused).unwrap_or(missing));
        }

        for Item { der, place, .. } in self.items.iter().filter(|it| it.label == CERTIFICATE) {
            match (Certificate::parse(der), place, first_unused) {
                (Ok(_), ..) => {}
                // A PKCS#7 chain with the label of a certificate, beside a plain CA.
                (Err(_), Place::File, Some(unused)) => return Err(unused),
                (Err(cause), ..) => return Err(FileError { place: *place, cause }),
            }
        }
        Ok(())
    }

    fn to_pem(&self) -> Zeroizing<String> {
        let items = self.items.iter().map(|it| (it.label.as_str(), &it.der));
        let all = items.chain(self.crls.iter().map(|der| (CRL, der)));
        let comment = |line: &usize| {
            let remark = if self.joined.contains(line) { JOINED_REMARK } else { "" };
            format!("{UNUSED_COMMENT}{line}{remark}\n")
        };
        let comments: String = self.unused.iter().map(comment).collect();

        // Allocate the full size up front, so that no reallocation leaves a copy of a key in memory.
        let size: usize = all.clone().map(|(label, der)| 2 * (label.len() + der.len()) + 64).sum();
        let mut pem = Zeroizing::new(String::with_capacity(size + comments.len()));
        all.for_each(|(label, der)| write_pem(&mut pem, label, "", der));
        pem.push_str(&comments);
        pem
    }

    fn add(&mut self, label: &str, der: &[u8]) -> Result<(), PkiError> {
        if self.wanted.takes(label) {
            let der = Zeroizing::new(der.to_vec());
            self.items.push(Item { label: label.to_owned(), der, place: self.place });
        } else if self.wanted.keeps(label) {
            self.crls.push(Zeroizing::new(der.to_vec()));
        }
        if self.items.len() > ITEMS_MAX { Err(PkiError::TooManyItems) } else { Ok(()) }
    }

    /// Returns whether the file's `text` needs no conversion: a strict PEM parser finds exactly the
    /// extracted certificates, keys or CRLs in it, and it has no misplaced or encrypted private
    /// key.
    fn is_plain(&self, text: &str) -> bool {
        let items = self.items.iter().map(|it| &it.der);
        let forbidden =
            if self.wanted == ItemKind::Keys { "ENCRYPTED" } else { "PRIVATE KEY-----" };
        strict(text, self.wanted).is_some_and(|strict| strict.iter().eq(items))
            && (self.crls.is_empty() || strict(text, ItemKind::Crls).as_ref() == Some(&self.crls))
            && !text.contains(forbidden)
            && !is_der(text.as_bytes())
    }

    /// Extracts the certificates, keys or CRLs from PEM sections, and any DER values that were
    /// concatenated before, between or after them.
    fn add_mixed(&mut self, mut bytes: &[u8]) -> Result<(), PkiError> {
        let mut line = 1;
        while !bytes.is_empty() {
            let start = find_der(bytes).filter(|_| self.wanted != ItemKind::Keys);
            let (text, rest) = bytes.split_at(start.unwrap_or(bytes.len()));
            self.add_pem(&Zeroizing::new(String::from_utf8_lossy(text).into_owned()), line)?;
            line += line_breaks(text);

            let (value, rest) = first_value(rest);
            if !value.is_empty() {
                self.place = Place::Line(line);
                let result = self.add_value(value);
                self.unless_unused(result)?;
            }
            line += line_breaks(value);
            bytes = rest;
        }
        Ok(())
    }

    fn unless_unused(&mut self, result: Result<(), PkiError>) -> Result<(), PkiError> {
        if result.is_err() && self.has_plain_ca {
            self.mark_unused(self.place);
            return Ok(());
        }
        result
    }

    /// Extracts the PEM sections of a text that begins in this `line` of the file.
    fn add_pem(&mut self, text: &str, mut line: usize) -> Result<(), PkiError> {
        let mut pieces = text.split(BEGIN);
        let mut before = pieces.next().unwrap_or_default();
        self.search_unused(before, line);
        for piece in pieces {
            line += line_breaks(before.as_bytes());
            self.place = Place::Line(line);
            let indent = before.rsplit(['\n', '\r']).next().unwrap_or_default().trim();
            before = piece;
            let (label, rest) = piece.split_once(DASHES).unwrap_or((piece, ""));
            let (body, end) = rest.split_once(DASHES).unwrap_or((rest, ""));
            let is_prose = !indent.is_empty()
                && body.split_whitespace().all(|word| word.len() < BASE64_WORD_LEN);

            if indent.starts_with("-----END ") && indent.ends_with(DASHES) {
                self.joined.insert(line);
            }
            if !is_prose && !is_comment(indent) {
                let result = self.add_section(label, body, end.starts_with("END "));
                self.unless_unused(result)?;
            } else if !is_prose
                && indent.contains(char::is_alphanumeric)
                && !is_comment(body)
                && self.reads(label)
            {
                // The previous file ended with a comment and no line break.
                self.joined.insert(line);
                self.mark_unused(self.place);
            }
            let end_line = line + line_breaks(piece.as_bytes()) - line_breaks(end.as_bytes());
            self.search_unused(end, end_line);
        }
        Ok(())
    }

    /// Marks what is left of items in a text outside PEM sections that begins in `first_line`.
    fn search_unused(&mut self, text: &str, first_line: usize) {
        for comment in text.lines().filter_map(|it| it.strip_prefix(UNUSED_COMMENT)) {
            let joined = comment.strip_suffix(JOINED_REMARK);
            let Ok(line) = joined.unwrap_or(comment).parse::<usize>() else { continue };
            self.joined.extend(joined.map(|_| line));
            self.mark_unused(Place::Line(line));
        }
        if let Some(index) = text.lines().position(|it| self.has_item(it)) {
            self.mark_unused(Place::Line(first_line + index));
        }
    }

    /// Returns whether a line outside PEM sections has the beginning of an item.
    fn has_item(&self, line: &str) -> bool {
        /// A BEGIN line in UTF-16 that was read as UTF-8, and the reverse.
        const OTHER_ENCODING: [&str; 2] = ["-\0B\0E\0G\0I\0N", "\u{2d2d}\u{2d2d}"];
        /// The start of an attribute of a distinguished name in DER. Earlier releases stored
        /// appended DER as text, which destroyed all but its ASCII bytes.
        const NAME_ATTRIBUTE: &str = "\x06\x03\x55";
        /// The start of the version with which a private key or a PKCS#12 bundle begins in DER.
        const VERSION: &str = "\x02\x01";
        /// The start of a DER sequence of more than 127 bytes in Base64.
        const SEQUENCE: &str = "MI";

        let is_separator = |it: char| !it.is_ascii_alphanumeric() && !matches!(it, '+' | '/');
        let mut words = line.split("\\n").flat_map(|part| part.split(is_separator));
        let has_base64 = words.any(|it| it.len() >= BASE64_WORD_LEN && it.starts_with(SEQUENCE));

        (has_base64 && !is_comment(line))
            || OTHER_ENCODING.iter().any(|it| line.contains(it))
            || (self.is_text && line.contains(NAME_ATTRIBUTE))
            || (self.wanted == ItemKind::Keys && line.contains(VERSION))
    }

    /// Returns whether a PEM section with this label may hold an item that is wanted or kept.
    fn reads(&self, label: &str) -> bool {
        is_container(label) || self.wanted.takes(label) || self.wanted.keeps(label)
    }

    fn add_section(&mut self, label: &str, body: &str, is_whole: bool) -> Result<(), PkiError> {
        if !self.reads(label) {
            return Ok(());
        }
        // JSON and environment files escape line breaks like this.
        let body = Zeroizing::new(body.replace("\\r", " "));
        let body = Zeroizing::new(body.replace("\\n", " "));
        // The traditional form of an encrypted key names its cipher in a header.
        let header = body.split_once("DEK-Info:").map(|(_, rest)| rest.trim_start());
        let header = header.and_then(|rest| rest.split_once(char::is_whitespace));
        if self.passphrase.is_none() && (header.is_some() || label.starts_with("ENCRYPTED")) {
            return Err(PkiError::Passphrase);
        }
        let der = decoded(header.map_or(body.as_str(), |(_, base64)| base64));
        let der = der.filter(|_| is_whole).ok_or_else(|| self.wanted.malformed())?;
        match (label, header) {
            (_, Some((cipher, _))) => {
                let headers = format!("Proc-Type: 4,ENCRYPTED\nDEK-Info: {cipher}\n\n");
                let mut pem = String::new();
                write_pem(&mut pem, label, &headers, &der);
                self.add_encrypted(|it| PKey::private_key_from_pem_passphrase(pem.as_bytes(), it))
            }
            ("TRUSTED CERTIFICATE", _) => self.add_trusted(&der),
            // Microsoft's CA labels PKCS#7 chains as certificates.
            (CERTIFICATE | "X509 CERTIFICATE" | "ENCRYPTED PRIVATE KEY", _) => self.add_der(&der),
            _ if is_container(label) => self.add_der(&der),
            _ => {
                // No parser reads a certificate or a CRL with any other label.
                if ![FORMER_CERTIFICATE, CRL].contains(&label) && self.wanted != ItemKind::Keys {
                    self.mark_unused(self.place);
                }
                self.add(label, &der)
            }
        }
    }

    /// Adds a certificate that is followed by OpenSSL's trust settings to those extracted from a
    /// file, unless the settings reject it for some purpose.
    fn add_trusted(&mut self, der: &[u8]) -> Result<(), PkiError> {
        let (certificate, settings) = first_value(der);
        let is_rejection =
            |it: &Any<'_>| it.class() == Class::ContextSpecific && it.tag() == Tag(0);
        if fields(settings).any(|field| is_rejection(&field)) {
            self.rejected.get_or_insert(self.place);
            self.mark_unused(self.place);
            return Ok(());
        }
        self.add(CERTIFICATE, certificate)
    }

    /// Extracts the certificates, keys or CRLs from a sequence of concatenated DER values of any
    /// type.
    fn add_der(&mut self, all: &[u8]) -> Result<(), PkiError> {
        let mut der = all;
        for _ in 0..ITEMS_MAX {
            let (value, rest) = first_value(der);
            self.add_value(value)?;
            der = rest.trim_ascii_start();
            if der.is_empty() {
                return Ok(());
            }
            if !matches!(self.place, Place::Line(_)) {
                self.place = Place::Byte(all.len() - der.len());
            }
        }
        Err(PkiError::TooManyItems)
    }

    fn add_value(&mut self, der: &[u8]) -> Result<(), PkiError> {
        if self.is_download {
            return self.add(CRL, der);
        }
        if X509Certificate::from_der(der).is_ok() {
            return self.add(CERTIFICATE, der);
        }
        if CertificateRevocationList::from_der(der).is_ok() {
            return self.add(CRL, der);
        }
        if let Ok(bundle) = Pkcs12::from_der(der) {
            return self.add_pkcs12(&bundle);
        }
        if let Ok(chain) = Pkcs7::from_der(der) {
            if has_crls(der) {
                self.mark_unused(self.place);
            }
            let all = chain.signed().and_then(|signed| signed.certificates());
            return all.into_iter().flatten().try_for_each(|it| self.add_certificate(it));
        }
        let is_encrypted_key = fields(der).map(|it| it.tag()).eq([Tag::Sequence, Tag::OctetString]);
        match (PrivateKeyDer::try_from(der), self.wanted) {
            (_, ItemKind::Keys) if is_encrypted_key => {
                self.add_encrypted(|it| PKey::private_key_from_pkcs8_passphrase(der, it))
            }
            // Pass unrecognized values on, so that the parser for the wanted kind rejects them and
            // nothing is dropped silently.
            (_, ItemKind::Crls) => self.add(CRL, der),
            (Ok(PrivateKeyDer::Pkcs1(_)), _) => self.add("RSA PRIVATE KEY", der),
            (Ok(PrivateKeyDer::Sec1(_)), _) => self.add("EC PRIVATE KEY", der),
            (Ok(_), _) => self.add(KEY, der),
            (Err(_), _) => self.add(CERTIFICATE, der),
        }
    }

    fn add_pkcs12(&mut self, bundle: &Pkcs12) -> Result<(), PkiError> {
        // Failed signature checks leave errors in this thread's queue.
        drop(ErrorStack::get());
        let parsed = bundle.parse2(self.passphrase.unwrap_or_default()).map_err(|stack| {
            let is_obsolete = stack.errors().iter().any(|it| it.reason() == Some("unsupported"));
            match self.passphrase {
                _ if is_obsolete => PkiError::ObsoleteCipher,
                Some(_) => PkiError::WrongPassphrase,
                None => PkiError::Passphrase,
            }
        })?;
        parsed.cert.iter().try_for_each(|it| self.add_certificate(it))?;
        parsed.ca.iter().flatten().try_for_each(|it| self.add_certificate(it))?;
        parsed.pkey.iter().try_for_each(|key| self.add_key(key))
    }

    fn add_encrypted(
        &mut self,
        decrypt: impl FnOnce(&[u8]) -> Result<PKey<Private>, ErrorStack>,
    ) -> Result<(), PkiError> {
        let passphrase = self.passphrase.ok_or(PkiError::Passphrase)?;
        self.add_key(&decrypt(passphrase.as_bytes()).map_err(|_| PkiError::WrongPassphrase)?)
    }

    fn add_certificate(&mut self, certificate: &X509Ref) -> Result<(), PkiError> {
        self.add(CERTIFICATE, &certificate.to_der().map_err(|_| PkiError::Malformed)?)
    }

    fn add_key(&mut self, key: &PKey<Private>) -> Result<(), PkiError> {
        self.add(
            KEY,
            &Zeroizing::new(key.private_key_to_pkcs8().map_err(|_| PkiError::MalformedKey)?),
        )
    }
}

fn is_container(label: &str) -> bool {
    matches!(label, "PKCS7" | "CMS" | "PKCS #7 SIGNED DATA" | "PKCS12")
}

fn is_comment(line: &str) -> bool {
    COMMENT_MARKS.iter().any(|mark| line.trim_start().starts_with(mark))
}

fn line_breaks(bytes: &[u8]) -> usize {
    bytes.iter().filter(|byte| **byte == b'\n').count()
}

/// Returns whether a PKCS#7 chain has CRLs (RFC 2315 section 9.1), which the openssl crate cannot
/// extract.
fn has_crls(chain: &[u8]) -> bool {
    let is_crls = |it: Any<'_>| {
        it.class() == Class::ContextSpecific && it.tag() == Tag(1) && !it.data.is_empty()
    };
    fields(chain).nth(1).is_some_and(|content| fields(content.data).any(is_crls))
}

/// Decodes Base64 with any white space in it.
fn decoded(text: &str) -> Option<Zeroizing<Vec<u8>>> {
    let mut base64 = Zeroizing::new(String::with_capacity(text.len()));
    base64.extend(text.split_whitespace());
    decode_block(&base64).ok().map(Zeroizing::new)
}

/// Returns where the first DER certificate or CRL starts. Its first two bytes never occur in UTF-8.
fn find_der(bytes: &[u8]) -> Option<usize> {
    bytes.windows(6).position(|start| {
        matches!(
            start,
            [0x30, 0x81, _, 0x30, ..] | [0x30, 0x82, _, _, 0x30, _] | [0x30, 0x83, _, _, _, 0x30]
        ) || matches!(start, [0x30, 0x84, 0..=4, ..])
    })
}

/// Splits `der` into its first DER value and the rest. Data that is not DER, such as a PKCS#12
/// bundle in BER, is taken as one value.
fn first_value(der: &[u8]) -> (&[u8], &[u8]) {
    let rest = Any::from_der(der).map_or(0, |(rest, _)| rest.len());
    der.split_at(der.len().saturating_sub(rest))
}

/// Returns the fields of a DER sequence.
fn fields(der: &[u8]) -> impl Iterator<Item = Any<'_>> {
    let mut rest = Any::from_der(der).map_or(&[][..], |(_, sequence)| sequence.data);
    std::iter::from_fn(move || {
        let (after, field) = Any::from_der(rest).ok()?;
        rest = after;
        Some(field)
    })
}
