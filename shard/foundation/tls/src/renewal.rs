//! A client configuration that follows its files, for a connection pool that accepts only one configuration.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};

use crate::client::{builder, system_roots};
use crate::files::{FileLoader, presented, presented_files};
use crate::reload::Reloading;
use crate::{ClientFiles, Error, verifier};

impl ClientFiles {
    /// Like [`config`](Self::config), but each handshake uses the latest valid CA file, and the latest certificate that
    /// matches its key.
    pub fn reloading_config(&self) -> Result<ClientConfig, Error> {
        let builder = match self.trust() {
            None => builder()?.with_root_certificates(system_roots()),
            Some(trust) => {
                let files = self.clone();
                let trust = reloading(&trust.paths(), move |load| {
                    verifier::of_servers(files.trust().expect("a file has a CA"), load)
                })?;
                builder()?
                    .dangerous()
                    .with_custom_certificate_verifier(Arc::new(trust))
            }
        };
        let paths = presented_files(self.identity.as_ref(), self.issued.as_ref());
        let mut config = if paths.is_empty() {
            builder.with_no_client_auth()
        } else {
            let files = self.clone();
            let pair = reloading(&paths, move |load| {
                let certified = presented(files.identity.as_ref(), files.issued.as_ref(), load)?;
                Ok(certified.expect("a file has a certificate"))
            })?;
            builder.with_client_cert_resolver(Arc::new(pair.renewing(self.issued.as_ref())))
        };
        // A resumed session would skip both files.
        config.resumption = Resumption::disabled();
        Ok(config)
    }
}

/// A relative name keeps its meaning if the program changes its working directory.
fn reloading<T: 'static>(
    files: &[PathBuf],
    read: impl Fn(FileLoader<'_>) -> Result<T, Error> + Send + Sync + 'static,
) -> Result<Reloading<T>, Error> {
    // A directory below one without permission has no usable absolute name.
    let directory = std::env::current_dir()
        .ok()
        .filter(|it| it.is_dir())
        .unwrap_or_default();
    let files = files.iter().map(|file| directory.join(file)).collect();
    let make = move |load: FileLoader<'_>| read(&|file: &Path| load(&directory.join(file)));
    Reloading::new(files, Box::new(make))
}

impl ResolvesClientCert for Reloading<CertifiedKey> {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.get())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl ServerCertVerifier for Reloading<Arc<dyn ServerCertVerifier>> {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.get()
            .verify_server_cert(leaf, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.get().verify_tls12_signature(message, cert, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.get().verify_tls13_signature(message, cert, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.get().supported_verify_schemes()
    }
}
