//! The certificate authorities trusted for a NATS server: either this host's, or the one that the action
//! specifies.
//!
//! An action's own CA replaces the host's CAs, so that no other CA can vouch for the server.

use std::sync::{Arc, OnceLock};

use bowline_outbound::outcome::{AttemptFailure, FailureCode};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};

/// The host's CAs. They are loaded once, because there are well over a hundred, stored in files.
static SYSTEM_TLS_CONFIG: OnceLock<Arc<ClientConfig>> = OnceLock::new();

/// Returns a TLS configuration that trusts this host's CAs.
///
/// # Errors
/// Fails if the process is shutting down.
pub(super) async fn system_tls_config() -> Result<Arc<ClientConfig>, AttemptFailure> {
    if let Some(trust) = SYSTEM_TLS_CONFIG.get() {
        return Ok(Arc::clone(trust));
    }
    let read = || {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        tls_config_from_roots(roots)
    };
    let reading = bowline_runtime::spawn_blocking(move || Arc::clone(SYSTEM_TLS_CONFIG.get_or_init(read)));
    reading.await.map_err(|error| AttemptFailure::transient(FailureCode::Internal, error.to_string()))
}

/// Returns a TLS configuration that trusts the CA certificates in a PEM text.
///
/// # Errors
/// Returns a human-readable message if the text has an invalid certificate or none at all.
pub(super) fn tls_config_from_pem(text: &str) -> Result<Arc<ClientConfig>, String> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(text.as_bytes()) {
        let certificate = certificate.map_err(|error| format!("can't be read as PEM: {error}"))?;
        roots.add(certificate).map_err(|error| format!("contains an invalid certificate: {error}"))?;
    }
    if roots.is_empty() {
        return Err("contains no certificate: provide the contents of a PEM file".to_owned());
    }
    Ok(tls_config_from_roots(roots))
}

fn tls_config_from_roots(roots: RootCertStore) -> Arc<ClientConfig> {
    Arc::new(ClientConfig::builder().with_root_certificates(roots).with_no_client_auth())
}
