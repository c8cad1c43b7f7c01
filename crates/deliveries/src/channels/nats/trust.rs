//! Whose certificates a NATS server may show: those of this machine's authorities, or of the one that the action names.
//!
//! An authority of the action's own stands alone, so that no other one can vouch for the server.

use std::sync::{Arc, OnceLock};

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};

use crate::outcome::{Failure, FailureCode};

/// Read once: there are well over a hundred, in files.
static MACHINE: OnceLock<Arc<ClientConfig>> = OnceLock::new();

/// Trust in the authorities that this machine trusts.
///
/// # Errors
/// The process stops.
pub(super) async fn of_machine() -> Result<Arc<ClientConfig>, Failure> {
    if let Some(trust) = MACHINE.get() {
        return Ok(Arc::clone(trust));
    }
    let read = || {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        trust_in(roots)
    };
    let reading = tokio::task::spawn_blocking(move || Arc::clone(MACHINE.get_or_init(read)));
    reading.await.map_err(|error| Failure::passing(FailureCode::Internal, error.to_string()))
}

/// Trust in the authorities whose certificates a text has, as PEM.
///
/// # Errors
/// Why it has none, for people.
pub(super) fn of_certificate(text: &str) -> Result<Arc<ClientConfig>, String> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(text.as_bytes()) {
        let certificate = certificate.map_err(|error| format!("can't be read as PEM: {error}"))?;
        roots.add(certificate).map_err(|error| format!("contains an invalid certificate: {error}"))?;
    }
    if roots.is_empty() {
        return Err("contains no certificate: provide the contents of a PEM file".to_owned());
    }
    Ok(trust_in(roots))
}

fn trust_in(roots: RootCertStore) -> Arc<ClientConfig> {
    Arc::new(ClientConfig::builder().with_root_certificates(roots).with_no_client_auth())
}
