//! TLS for a listener. The certificate and key come from files that are reloaded while the listener runs.
//!
//! If the files are unusable, the previous certificate stays in place. Client certificates are not requested.
//! The handshake negotiates HTTP/2 or HTTP/1.1.

use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use bowline_runtime::ShutdownSignal;
use rustls::ServerConfig;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use serde::{Deserialize, Serialize};
use tokio_rustls::TlsAcceptor;

/// The interval at which the files are reloaded.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// The ALPN identifier of HTTP/2.
pub(crate) const HTTP_2: &[u8] = b"h2";

/// The certificate and key files; if neither is set, the listener uses plain HTTP.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TlsConfig {
    /// The PEM certificate, followed by its issuer chain. Changes are loaded within seconds, without a restart.
    pub certificate_file: Option<PathBuf>,
    /// The private key of the certificate in PEM.
    pub key_file: Option<PathBuf>,
}

impl TlsConfig {
    /// Describes what is wrong with these settings, if anything.
    pub fn problem(&self) -> Option<&'static str> {
        match (&self.certificate_file, &self.key_file) {
            (Some(_), None) => Some("key_file (TLS_KEY_FILE) is required with certificate_file"),
            (None, Some(_)) => Some("certificate_file (TLS_CERTIFICATE_FILE) is required with key_file"),
            _ => None,
        }
    }

    /// The listener's URL scheme: `https` or `http`.
    pub fn scheme(&self) -> &'static str {
        if self.certificate_file.is_some() { "https" } else { "http" }
    }
}

/// The certificate in use; cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct ListenerTls {
    certificate: Arc<ReloadableCertificate>,
    config: Arc<ServerConfig>,
}

#[derive(Debug)]
struct ReloadableCertificate {
    certificate_file: PathBuf,
    key_file: PathBuf,
    current: RwLock<Arc<CertifiedKey>>,
}

impl ListenerTls {
    /// Loads the certificate and key. Returns `None` if TLS is not configured.
    ///
    /// # Errors
    /// A file is unreadable or invalid. The message names it.
    pub(crate) fn open(config: &TlsConfig) -> Result<Option<Self>, String> {
        let (Some(certificate_file), Some(key_file)) = (&config.certificate_file, &config.key_file) else {
            return Ok(None);
        };
        let certificate = Arc::new(ReloadableCertificate {
            current: RwLock::new(Arc::new(load_certified_key(certificate_file, key_file)?)),
            certificate_file: certificate_file.clone(),
            key_file: key_file.clone(),
        });
        let config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?;
        let mut config = config.with_no_client_auth().with_cert_resolver(Arc::clone(&certificate) as _);
        config.alpn_protocols = vec![HTTP_2.to_vec(), b"http/1.1".to_vec()];
        Ok(Some(Self { certificate, config: Arc::new(config) }))
    }

    /// The acceptor of one connection.
    pub(crate) fn acceptor(&self) -> TlsAcceptor {
        TlsAcceptor::from(Arc::clone(&self.config))
    }

    /// Reloads the certificate periodically until `stopping` begins.
    pub(crate) async fn reload_periodically(self, stopping: ShutdownSignal) {
        let mut last_logged_problem = String::new();
        while tokio::time::timeout(RELOAD_INTERVAL, stopping.begun()).await.is_err() {
            let certificate = Arc::clone(&self.certificate);
            let read_again = bowline_runtime::spawn_blocking(move || certificate.reload()).await;
            match read_again.unwrap_or(Ok(false)) {
                Ok(is_new) => {
                    if is_new {
                        tracing::info!(component = "api", "New certificate is in use");
                    }
                    last_logged_problem.clear();
                }
                // This also happens briefly when only one of the two files has been replaced, so each problem
                // is logged only once.
                Err(problem) if problem != last_logged_problem => {
                    tracing::warn!(
                        component = "api",
                        problem,
                        "New certificate rejected; the previous one stays in use"
                    );
                    last_logged_problem = problem;
                }
                Err(_) => {}
            }
        }
    }
}

impl ReloadableCertificate {
    /// Reloads the files and returns whether the certificate changed.
    fn reload(&self) -> Result<bool, String> {
        let read = load_certified_key(&self.certificate_file, &self.key_file)?;
        let mut current = self.current.write().unwrap_or_else(PoisonError::into_inner);
        let is_new = current.cert != read.cert;
        if is_new {
            *current = Arc::new(read);
        }
        Ok(is_new)
    }
}

impl ResolvesServerCert for ReloadableCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current.read().unwrap_or_else(PoisonError::into_inner)))
    }
}

/// Loads the certificate and its key, which must match.
fn load_certified_key(certificate_file: &Path, key_file: &Path) -> Result<CertifiedKey, String> {
    let file_error = |file: &Path, problem: String| format!("can't use {}: {problem}", file.display());
    let chain = CertificateDer::pem_file_iter(certificate_file)
        .and_then(Iterator::collect::<Result<Vec<_>, _>>)
        .map_err(|error| file_error(certificate_file, error.to_string()))?;
    if chain.is_empty() {
        return Err(file_error(certificate_file, "it contains no certificate in PEM format".to_owned()));
    }
    let key =
        PrivateKeyDer::from_pem_file(key_file).map_err(|error| file_error(key_file, error.to_string()))?;
    CertifiedKey::from_der(chain, key, &default_provider()).map_err(|error| {
        file_error(key_file, format!("{error} (certificate: {})", certificate_file.display()))
    })
}
