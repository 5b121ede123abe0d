//! A client configuration that follows its files, for a connection pool that accepts only one configuration.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};

use crate::client::{builder, system_roots};
use crate::files::FileLoader;
use crate::reload::Reloading;
use crate::{ClientFiles, Error, verifier};

impl ClientFiles {
    /// Like [`config`](Self::config), but each handshake uses the latest valid CA file, and the latest certificate that
    /// matches its key.
    pub fn reloading_config(&self) -> Result<ClientConfig, Error> {
        let builder = match self.ca.clone() {
            None => builder()?.with_root_certificates(system_roots()),
            Some(ca) => {
                let crl = self
                    .revoked
                    .clone()
                    .map(|it| std::path::absolute(&it).unwrap_or(it));
                let files = Vec::from_iter([ca.clone()].into_iter().chain(crl.clone()));
                let trust = reloading(&files, move |load| {
                    verifier::of_servers(&ca, crl.as_deref(), load)
                })?;
                builder()?
                    .dangerous()
                    .with_custom_certificate_verifier(Arc::new(trust))
            }
        };
        let mut config = match self.identity.clone() {
            None => builder.with_no_client_auth(),
            Some(identity) => {
                let files = [identity.cert.clone(), identity.key.clone()];
                let pair = reloading(&files, move |load| identity.read(load))?;
                builder.with_client_cert_resolver(Arc::new(pair))
            }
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
