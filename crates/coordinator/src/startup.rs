//! Decides whether a node starts as a cluster member, and with which settings.
//!
//! A member never starts unclustered, and neither does a node that is told to join. Other nodes fall back with a warning,
//! because `--bootstrap` and an unusable authority are valid for a single node.

use std::net::{SocketAddr, TcpListener, ToSocketAddrs as _};
use std::path::Path;

use bowline_cluster::{ClusterSettings, SavedMemberSettings};

use crate::certificates::ParsedCertificate;
use crate::error::{Error, Result};
use crate::{Config, NAME, credentials, standby};

/// The identity of the member that owns a data folder.
///
/// # Errors
/// The identity file is unreadable.
pub fn saved_member(data: &Path) -> Result<Option<SavedMemberSettings>> {
    Ok(bowline_cluster::saved_member(&data.join(NAME))?)
}

/// The member's settings, or `None` for an unclustered node. Issues a missing certificate. The caller has locked `data`.
///
/// # Errors
/// The node must be a member, but its certificates or addresses are unusable.
pub fn prepare(config: &Config, data: &Path, default_name: Option<&str>) -> Result<Option<ClusterSettings>> {
    if standby::is_stopped(data) {
        return Err(Error::conflict("this member is stopped; run `cluster start`"));
    }
    let saved = saved_member(data)?;
    if saved.is_some() || config.enabled || !config.seeds.is_empty() {
        return resolve(config, data, saved, default_name).map(Some);
    }
    if !config.bootstrap && config.ca_cert.is_none() {
        return Ok(None);
    }
    let attempt = || {
        if !config.bootstrap {
            return Err(Error::conflict("it was started without --bootstrap, --join or --await-add"));
        }
        let settings = resolve(config, data, None, default_name)?;
        TcpListener::bind(settings.bind)
            .map_err(|error| Error::failed(format!("cannot listen on {}: {error}", settings.bind)))?;

        Ok(settings)
    };
    let warn = |cause: &Error| tracing::warn!(component = "cluster", %cause, "This node is unclustered, and no other node can join it");
    Ok(attempt().inspect_err(warn).ok())
}

/// Fails if `data` belongs to a member, and a peer or seed still runs a release of another storage level.
///
/// # Errors
/// Also if the member's certificates or addresses are unusable, because the peers cannot be asked.
pub async fn require_stopped_predecessors(config: &Config, data: &Path) -> Result<()> {
    let Some(saved) = saved_member(data)? else { return Ok(()) };
    let mut addresses: Vec<_> = saved.peers.values().chain(&config.seeds).cloned().collect();
    addresses.sort();
    addresses.dedup();
    let settings = resolve(config, data, Some(saved), None)?;
    credentials::ensure_certificate(config, &settings)?;
    let running = bowline_cluster::find_other_levels(&settings, &addresses).await?;
    if running.is_empty() {
        return Ok(());
    }
    Err(Error::conflict(format!("a release of another level still runs at {}", running.join(" and "))))
}

fn resolve(
    config: &Config,
    data: &Path,
    saved: Option<SavedMemberSettings>,
    default_name: Option<&str>,
) -> Result<ClusterSettings> {
    let ca_cert = config.ca_cert.as_ref().or(saved.as_ref().map(|saved| &saved.tls.ca_cert));
    let ca_cert = ca_cert.ok_or_else(|| {
        Error::invalid("cluster.ca_cert is not set; create an authority with `caxton security init-ca`")
    })?;
    let tls = credentials::tls_files(&std::path::absolute(data)?, std::path::absolute(ca_cert)?);
    let certified =
        || Some(ParsedCertificate::read(&credentials::provided_certificate(config, &tls)).ok()?.name);
    let name = default_name.map(str::to_owned).or_else(certified).unwrap_or_else(host_name);
    let mut settings = ClusterSettings::new(name, data.join(NAME), tls);
    if let Some(saved) = saved {
        if let Some(other) = config.node.as_ref().filter(|name| **name != saved.name) {
            return Err(Error::invalid(format!(
                "this data folder belongs to {}, and cannot start as {other}",
                saved.name
            )));
        }
        settings.name = saved.name;
        settings.bootstrap_expect = saved.bootstrap_expect;
        settings.bind = saved.bind;
        settings.advertise = saved.advertise;
    }
    config.apply(&mut settings);
    settings.bootstrap_expect = config.bootstrap_expect.unwrap_or(settings.bootstrap_expect);
    if let Some(address) = &config.bind_address {
        settings.bind = bind_address(address)?;
    }
    if let Some(problem) = settings.problems().pop() {
        return Err(Error::invalid(problem));
    }
    settings.may_bootstrap = !config.bootstrap && settings.is_first_seed();
    credentials::ensure_certificate(config, &settings)?;
    Ok(settings)
}

fn bind_address(text: &str) -> Result<SocketAddr> {
    let address = if text.starts_with(':') { format!("0.0.0.0{text}") } else { text.to_owned() };
    let resolved = address.to_socket_addrs().ok().and_then(|mut addresses| addresses.next());
    resolved.ok_or_else(|| {
        Error::invalid(format!("cluster.bind_address: `{text}` is not an address such as 0.0.0.0:7946"))
    })
}

pub(crate) fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    Some(name.trim()).filter(|name| !name.is_empty()).unwrap_or("node-1").to_owned()
}

#[cfg(test)]
mod tests {
    use bowline_cluster::ClusterStartMode;

    use super::*;
    use crate::credentials::tests::create_authority;

    #[test]
    fn missing_authority_is_fatal_only_when_membership_is_required() {
        let data = tempfile::tempdir().unwrap();
        let config =
            Config { bootstrap: true, ca_cert: Some(data.path().join("ca.crt")), ..Config::default() };
        assert!(prepare(&config, data.path(), None).unwrap().is_none());
        let seeds = vec!["node-1:7946".to_owned()];
        for strict in [Config { enabled: true, ..config.clone() }, Config { seeds, ..config }] {
            assert!(prepare(&strict, data.path(), None).unwrap_err().to_string().contains("ca.crt"));
        }
    }

    #[test]
    fn node_waits_to_join_a_cluster_only_if_coordinator_is_enabled() {
        let folder = tempfile::tempdir().unwrap();
        let config = Config {
            ca_cert: Some(create_authority(folder.path())),
            bind_address: Some("127.0.0.1:0".to_owned()),
            ..Config::default()
        };
        let start =
            |config: &Config| prepare(config, folder.path(), None).unwrap().map(|settings| settings.start);
        assert_eq!(start(&config), None);
        assert_eq!(start(&Config { enabled: true, ..config }), Some(ClusterStartMode::Wait));
    }
}
