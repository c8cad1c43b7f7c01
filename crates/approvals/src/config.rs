//! Settings of approvals. Without an address they are off.
//!
//! Inconsistent values are reported at start-up, each with the name of its setting.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use bowline_http::TlsConfig;
use bowline_types::{Secret, TenantId};
use serde::{Deserialize, Serialize};

use crate::archive::DocumentsConfig;
use crate::casper::CasperConfig;
use crate::openid::OpenIdConfig;
use crate::people::normalized;

/// Listener settings and limits for approvals.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Whether to run approvals without an address of their own. The node's main address serves their API below `/approvals`.
    pub enabled: bool,
    /// A separate address for the approvals API, conventionally port 3001. Setting it also enables approvals.
    pub address: Option<SocketAddr>,
    /// The TLS certificate for that address. If unset, the listener uses plain HTTP.
    pub tls: TlsConfig,
    /// The secret that encrypts people's signing keys. It must be the same in all processes that share a store. Defaults to
    /// `triggers.secrets_key`, or else a key generated on first start and kept in the data folder.
    pub secrets_key: Option<Secret>,
    /// Session lifetime in hours.
    pub session_hours: u64,
    /// Maximum document size in KiB.
    pub document_kib_max: usize,
    /// The object store for documents.
    pub documents: DocumentsConfig,
    /// Maximum sign-in attempts for one login from one address in five minutes. The overall limits per address and per login are ten
    /// times this value.
    pub sign_ins_max: u32,
    /// Names for organizations. People who belong to several organizations choose one by name at sign-in.
    pub organizations: Vec<OrganizationName>,
    /// The Casper chain that approvals are registered on.
    pub casper: CasperConfig,
    /// The OpenID provider that people sign in with.
    pub openid: OpenIdConfig,
}

/// An organization's name at sign-in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OrganizationName {
    /// The organization's ID.
    pub id: TenantId,
    /// A unique name; case is ignored.
    pub name: String,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            enabled: false,
            address: None,
            tls: TlsConfig::default(),
            secrets_key: None,
            session_hours: 12,
            document_kib_max: 4_096,
            documents: DocumentsConfig::default(),
            sign_ins_max: 10,
            organizations: Vec::new(),
            casper: CasperConfig::default(),
            openid: OpenIdConfig::default(),
        }
    }
}

impl Config {
    /// The faults of the settings, each with the name of its setting.
    pub(crate) fn problems(&self) -> Vec<String> {
        let half = self.tls.certificate_file.is_some() != self.tls.key_file.is_some();
        let half = half.then(|| "approvals.tls needs both certificate_file and key_file".to_owned());
        let mut names = BTreeSet::from([String::new()]);
        let invalid = self.organizations.iter().filter(|known| !names.insert(normalized(&known.name)));
        let invalid = invalid.map(|known| {
            format!("approvals.organizations: the name `{}` is empty or used twice", known.name)
        });
        half.into_iter().chain(invalid).chain(self.casper.problems()).chain(self.openid.problems()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn organization_names_must_be_unique() {
        let named = |name: &str| OrganizationName { id: TenantId::random(), name: name.to_owned() };
        let config =
            Config { organizations: ["north", "south", "North"].map(named).into(), ..Config::default() };
        assert_eq!(config.problems(), ["approvals.organizations: the name `North` is empty or used twice"]);
    }

    #[test]
    fn half_a_certificate_is_a_fault() {
        let of = |text: &str| serde_json::from_str::<Config>(text).unwrap().problems();
        assert_eq!(of("{}"), Vec::<String>::new());
        assert_eq!(of(r#"{"tls":{"key_file":"a","certificate_file":"b"}}"#), Vec::<String>::new());
        assert!(of(r#"{"tls":{"key_file":"a"}}"#)[0].starts_with("approvals.tls"));
    }
}
