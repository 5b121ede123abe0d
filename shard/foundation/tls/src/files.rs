//! Reads certificate, key and CRL files.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use rustls::InconsistentKeys;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use crate::explain::certificate_fault;
use crate::{Issued, certificate};

/// An invalid file, or files that do not match each other.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

impl Error {
    pub(crate) fn of(file: &Path, why: impl std::fmt::Display) -> Error {
        let name = file.to_string_lossy();
        // A secret that was given in place of its file name must not be repeated.
        let is_pem = name.contains(PEM_BEGINS) || name.starts_with(PEM_IN_BASE64);
        match is_pem || name.contains('\n') {
            true => Error(
                "a TLS setting contains PEM data; save the data to a file and give the file name"
                    .to_owned(),
            ),
            false => Error(format!("{name}: {why}")),
        }
    }
}

impl From<rcgen::Error> for Error {
    fn from(error: rcgen::Error) -> Error {
        // The text of a PEM error can quote a key.
        if let rcgen::Error::PemError(_) = error {
            return Error("a certificate or a key is not valid PEM".to_owned());
        }
        Error(error.to_string())
    }
}

/// Whether two CA files have a certificate in common. A file that cannot be read twice, or at all, counts by its name.
pub fn share_a_certificate(one: &Path, other: &Path) -> bool {
    let read = |file: &Path| {
        let certs = file.is_file().then(|| certificates(file, &from_disk));
        certs.and_then(Result::ok).unwrap_or_default()
    };
    let others = read(other);
    one == other || read(one).iter().any(|cert| others.contains(cert))
}

/// Returns the operator's certificate, or else one from the secret file.
pub(crate) fn presented(
    identity: Option<&Identity>,
    issued: Option<&Issued>,
    load: FileLoader<'_>,
) -> Result<Option<CertifiedKey>, Error> {
    match (identity, issued) {
        (Some(identity), _) => identity.read(load).map(Some),
        (None, Some(issued)) => issued.issue(load).map(Some),
        (None, None) => Ok(None),
    }
}

/// Returns the files on which the result of [`presented`] depends.
pub(crate) fn presented_files(
    identity: Option<&Identity>,
    issued: Option<&Issued>,
) -> Vec<PathBuf> {
    let own = identity.into_iter().flat_map(|own| [&own.cert, &own.key]);
    own.chain(issued.map(|issued| &issued.secret))
        .cloned()
        .collect()
}

/// A certificate and its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The certificate and its intermediates in PEM, or a single certificate in DER.
    pub cert: PathBuf,
    /// The unencrypted private key.
    pub key: PathBuf,
}

/// Returns the contents that a file name stands for.
pub(crate) type FileLoader<'a> = &'a dyn Fn(&Path) -> io::Result<Vec<u8>>;

/// The [`FileLoader`] for real files. The limit leaves room for the revocation lists of a public CA.
pub(crate) fn from_disk(file: &Path) -> io::Result<Vec<u8>> {
    read_at_most(file, 256 << 20, "256 MiB")
}

/// The [`FileLoader`] for files whose contents go into a request.
pub(crate) fn from_small_file(file: &Path) -> io::Result<Vec<u8>> {
    read_at_most(file, 64 << 10, "64 KiB")
}

fn read_at_most(file: &Path, bytes_max: usize, limit: &str) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut start = io::Read::take(fs::File::open(file)?, bytes_max as u64 + 1);
    match io::Read::read_to_end(&mut start, &mut bytes)? > bytes_max {
        true => Err(io::Error::other(format!("the file is larger than {limit}"))),
        false => Ok(bytes),
    }
}

const PEM_BEGINS: &str = "-----BEGIN";
/// The start of a PEM file that is encoded again, as in a Kubernetes Secret or a kubeconfig.
const PEM_IN_BASE64: &str = "LS0tLS1CRUdJT";
const INVALID_KEY: &str = "the private key is corrupt or of an unsupported type; supported are RSA of 2048 bits or more, ECDSA (P-256, P-384, P-521) and Ed25519";
const CONTAINER: &str = "the file is a PKCS#7 or PKCS#12 container; `openssl pkcs7 -print_certs` or `openssl pkcs12 -nodes` converts it to PEM";
/// The start of the content types in both containers, 1.2.840.113549.1.7.
const PKCS7_CONTENT_OID: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x07];

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

/// Certificates, keys and CRLs in DER begin with the tag of a sequence, whatever their length.
fn is_der(bytes: &[u8]) -> bool {
    bytes.first() == Some(&0x30) && !contains(bytes, PEM_BEGINS.as_bytes())
}

/// Describes a PEM error. The library's own message quotes the file, which may hold a private key.
fn pem_fault(text: &[u8], error: &pem::Error) -> &'static str {
    if contains(text, b"-----\\n") || contains(text, b"-----\\r") {
        return "the line breaks are written as `\\n`; replace them with real line breaks";
    }
    match error {
        pem::Error::NoItemsFound => "the file has no PEM section of that kind",
        pem::Error::IllegalSectionStart { .. } => {
            "the BEGIN marker is not on a line of its own; restore the line breaks"
        }
        pem::Error::MissingSectionEnd { .. } => {
            "the END line is missing; the file is truncated or has lost its line breaks"
        }
        _ => "a PEM section is not valid base64",
    }
}

pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}

impl Identity {
    /// Fails if the certificate is outside its validity period at this Unix second. Other faults are left to the loading.
    pub fn check_dates(&self, now_s: i64) -> Result<(), Error> {
        // A pipe can be read only once.
        let certs = self
            .cert
            .is_file()
            .then(|| certificates(&self.cert, &from_disk));
        let certs = certs.and_then(Result::ok).unwrap_or_default();
        certificate::date_fault(&certs, now_s).map_or(Ok(()), |why| Err(Error::of(&self.cert, why)))
    }

    /// Loads the certificate chain and key from the current files.
    pub(crate) fn read(&self, load: FileLoader<'_>) -> Result<CertifiedKey, Error> {
        let certs = certificates(&self.cert, load)?;
        let key = self.private_key(load)?;
        // The leaf certificate should come first, but some files have another order.
        let mut invalid = None;
        for first in 0..certs.len() {
            let mut chain = certs.clone();
            chain[..=first].rotate_right(1);
            match CertifiedKey::from_der(chain, key.clone_key(), &provider()) {
                Ok(certified) => return Ok(certified),
                Err(rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => {}
                // Only a later certificate can belong to the key; a root CA of version 1 is valid in a chain.
                Err(rustls::Error::InvalidCertificate(why)) => _ = invalid.get_or_insert(why),
                Err(_) => return Err(Error::of(&self.key, INVALID_KEY)),
            }
        }
        if let Some(why) = invalid {
            let why = format!(
                "the certificate cannot be used: {}",
                certificate_fault(&why)
            );
            return Err(Error::of(&self.cert, why));
        }
        Err(self.mismatch())
    }

    /// Loads a CA for signing: the key, and the certificate that belongs to it, which may have any X.509 version.
    pub fn read_ca(&self) -> Result<(CertificateDer<'static>, PrivateKeyDer<'static>), Error> {
        let certs = certificates(&self.cert, &from_disk)?;
        let key = self.private_key(&from_disk)?;
        let signer = provider().key_provider.load_private_key(key.clone_key());
        let signer = signer.map_err(|_| Error::of(&self.key, INVALID_KEY))?;
        let public_key = signer.public_key().map_or_else(Vec::new, |it| it.to_vec());
        let cert = certs
            .into_iter()
            .find(|cert| certificate::has_public_key(cert, &public_key));
        Ok((cert.ok_or_else(|| self.mismatch())?, key))
    }

    pub(crate) fn private_key(
        &self,
        load: FileLoader<'_>,
    ) -> Result<PrivateKeyDer<'static>, Error> {
        let text = read(&self.key, load)?;
        match is_der(&text) {
            true => PrivateKeyDer::try_from(text).map_err(|_| Error::of(&self.key, INVALID_KEY)),
            false => PrivateKeyDer::from_pem_slice(&text).map_err(|why| self.no_key(&text, &why)),
        }
    }

    fn mismatch(&self) -> Error {
        let cert = self.cert.display();
        Error::of(
            &self.key,
            format!("this key does not match the certificate in {cert}"),
        )
    }

    fn no_key(&self, text: &[u8], why: &pem::Error) -> Error {
        match contains(text, b"ENCRYPTED") {
            true => Error::of(
                &self.key,
                "the key is encrypted; `openssl pkey -in FILE -out PLAIN` writes it without a password",
            ),
            false => Error::of(
                &self.key,
                format!("no private key found: {}", pem_fault(text, why)),
            ),
        }
    }
}

/// Reads a file. PEM is returned with each marker at the start of a line, because the parser skips any other marker.
fn read(file: &Path, load: FileLoader<'_>) -> Result<Vec<u8>, Error> {
    let bytes = load(file).map_err(|why| Error::of(file, why))?;
    if is_der(&bytes) {
        if contains(&bytes[..bytes.len().min(32)], PKCS7_CONTENT_OID) {
            return Err(Error::of(file, CONTAINER));
        }
        return Ok(bytes);
    }
    let decoded = caucus_text::decode(&bytes, None)
        .map_err(|why| Error::of(file, format!("the file is neither DER nor PEM text: {why}")))?;
    if decoded.starts_with(PEM_IN_BASE64) {
        let why = "the file is PEM in base64; `base64 -d FILE` decodes it";
        return Err(Error::of(file, why));
    }
    let mut text = String::new();
    for line in decoded.split(['\r', '\n']) {
        // Concatenated files have byte-order marks before their markers.
        let line = line.trim_matches(|character: char| !character.is_ascii_graphic());
        let joined = line
            .find(PEM_BEGINS)
            .filter(|_| line.starts_with("-----END"));
        let (first, second) = line.split_at(joined.unwrap_or(0));
        text.extend([first, "\n", second, "\n"]);
    }
    Ok(text.into_bytes())
}

/// Returns all objects of one kind in a file, and fails if there is none.
pub(crate) fn all<T: PemObject + From<Vec<u8>>>(
    file: &Path,
    kind: &str,
    load: FileLoader<'_>,
) -> Result<Vec<T>, Error> {
    let text = read(file, load)?;
    if is_der(&text) {
        return Ok(vec![text.into()]);
    }
    let found = T::pem_slice_iter(&text).collect::<Result<Vec<_>, _>>();
    let found = found.map_err(|why| Error::of(file, pem_fault(&text, &why)))?;
    match found.is_empty() {
        true if contains(&text, b"BEGIN PKCS7") => Err(Error::of(file, CONTAINER)),
        true if contains(&text, b"BEGIN TRUSTED") => Err(Error::of(
            file,
            "the file has OpenSSL's TRUSTED CERTIFICATE format; `openssl x509 -in FILE` converts it",
        )),
        true => Err(Error::of(file, format!("no {kind} found"))),
        false => Ok(found),
    }
}

pub(crate) fn certificates(
    file: &Path,
    load: FileLoader<'_>,
) -> Result<Vec<CertificateDer<'static>>, Error> {
    all(file, "certificate", load)
}
