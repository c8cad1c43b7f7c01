//! The settings of the original agent server's file: the setting here that each one sets, and the reasons why some are
//! refused.
//!
//! Some settings have only one possible value here, the safe one; any other value is refused.

use std::net::{Ipv4Addr, SocketAddr};

use bowline_gateway::listen_address;
use serde_json::Value;

use crate::config::Config;

/// Why a setting for several nodes is refused.
const CLUSTER: &str = "it hosts agents on one node, and there is no other one to talk to";

/// Sections that are refused as a whole, each with the reason. A setting in [`KEYS`] counts before its section.
pub(super) const REFUSED: &[(&str, &str)] = &[
    ("coordination", CLUSTER),
    ("cluster", CLUSTER),
    ("security.cluster", CLUSTER),
    ("node", "certificates between nodes need several nodes; the API's own are in `security.api.tls`"),
    ("upgrade_strategy", CLUSTER),
    (
        "security.audit",
        "the audit log is in the store, and nothing is taken out of it: see `caxton audit query`",
    ),
    ("backup", "a node makes no backups by itself: let a timer run `caxton backup create`"),
    ("health_checks", "`caxton server status` and `bowline doctor` check a node"),
    ("messaging", "the manifest of an agent has its limits, in `resources`"),
    ("runtime", "the manifest of an agent has its limits, in `resources`"),
    ("observability", "logs go to stderr, and --log-level sets their level"),
    ("capabilities", "what an agent can do is known as soon as it is deployed"),
];

/// A setting of the file.
pub(super) struct Key {
    /// Its name in the file.
    pub(super) name: &'static str,
    /// The setting that it sets here; empty if there is none.
    pub(super) ours: &'static str,
    /// Reads its value.
    pub(super) read: fn(&mut Draft, &Value) -> Result<(), String>,
}

/// Settings that are being read.
#[derive(Debug)]
pub(super) struct Draft {
    pub(super) config: Config,
    /// Settings that have no effect here.
    pub(super) remarks: Vec<String>,
    is_tls_off: bool,
    is_rate_limit_off: bool,
}

impl Draft {
    /// Begins with these settings.
    pub(super) fn of(config: Config) -> Self {
        Self { config, remarks: Vec::new(), is_tls_off: false, is_rate_limit_off: false }
    }

    /// The settings, once all are read, since a switch may come after the settings that it switches off.
    pub(super) fn finished(mut self) -> Config {
        if self.is_tls_off {
            self.config.api.tls = bowline_http::TlsConfig::default();
        }
        if self.is_rate_limit_off {
            self.config.api.rate_limits.per_minute = 0;
        }
        self.config
    }

    fn alone(&mut self, what: &str) {
        self.remarks.push(format!("{what}: this node is alone"));
    }
}

const fn key(
    name: &'static str,
    ours: &'static str,
    read: fn(&mut Draft, &Value) -> Result<(), String>,
) -> Key {
    Key { name, ours, read }
}

/// All accepted settings.
pub(super) const KEYS: &[Key] = &[
    key("node.id", "agents.node", |draft, value| text(value).map(|id| draft.config.agents.node = id)),
    key("node.data_dir", "", |draft, value| text(value).map(|folder| draft.config.data = folder.into())),
    key("server.host", "api.host", |draft, value| {
        text(value).and_then(|host| listen_address(&host)).map(|host| draft.config.api.host = host)
    }),
    key("server.port", "api.port", |draft, value| port(value).map(|port| draft.config.api.port = port)),
    key("server.metrics_port", "agents.metrics_address", |draft, value| {
        let address = |port| SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port);
        port(value).map(|port| draft.config.agents.metrics_address = Some(address(port)))
    }),
    key("runtime.max_agents", "agents.agents_max", |draft, value| {
        let count = value.as_u64().and_then(|count| u32::try_from(count).ok());
        count.ok_or_else(|| refused(value, "a whole number")).map(|max| draft.config.agents.agents_max = max)
    }),
    key("messaging.conversation_ttl", "agents.conversation_secs", |draft, value| {
        seconds(value).map(|secs| draft.config.agents.conversation_secs = secs)
    }),
    key("coordination.cluster.bind_addr", "", |draft, _| {
        draft.alone("coordination.cluster.bind_addr opens no port");
        Ok(())
    }),
    key("coordination.cluster.bootstrap_expect", "", |draft, _| {
        draft.alone("coordination.cluster.bootstrap_expect delays nothing");
        Ok(())
    }),
    key("security.cluster.mtls.enabled", "", |draft, _| {
        draft.alone("security.cluster.mtls.enabled has nothing to secure");
        Ok(())
    }),
    key("security.cluster.mtls.ca_cert", "", |draft, _| {
        draft.alone("security.cluster.mtls.ca_cert is not read");
        Ok(())
    }),
    key("security.api.tls.enabled", "", |draft, value| switch(value).map(|is_on| draft.is_tls_off = !is_on)),
    key("security.api.tls.cert", "api.tls.certificate_file", |draft, value| {
        text(value).map(|file| draft.config.api.tls.certificate_file = Some(file.into()))
    }),
    key("security.api.tls.key", "api.tls.key_file", |draft, value| {
        text(value).map(|file| draft.config.api.tls.key_file = Some(file.into()))
    }),
    key("security.api.authentication.methods", "", methods),
    key("security.api.authentication.jwt.issuer", "api.auth.jwt_issuer", |draft, value| {
        text(value).map(|issuer| draft.config.api.auth.jwt_issuer = issuer)
    }),
    key("security.api.authentication.jwt.audience", "api.auth.jwt_audience", |draft, value| {
        text(value).map(|audience| draft.config.api.auth.jwt_audience = audience)
    }),
    key("security.api.rate_limiting.enabled", "", |draft, value| {
        switch(value).map(|is_on| draft.is_rate_limit_off = !is_on)
    }),
    key("security.api.rate_limiting.default_limit", "api.rate_limits.per_minute", |draft, value| {
        rate(value).map(|limit| draft.config.api.rate_limits.per_minute = limit)
    }),
    key("security.agents.require_signed_deployment", "agents.require_signed", |draft, value| {
        switch(value).map(|is_on| draft.config.agents.require_signed = is_on)
    }),
    key("security.agents.deployers", "agents.deployers", |draft, value| {
        texts(value).map(|keys| draft.config.agents.deployers = keys)
    }),
    key("security.agents.capability_enforcement", "", |_, value| only(value, "strict")),
    key("security.agents.sandbox_enforcement", "", |_, value| only(value, "strict")),
    key("security.audit.enabled", "", |_, value| match switch(value)? {
        true => Ok(()),
        false => Err("what changes agents is always in the audit log".to_owned()),
    }),
    key("backup.destinations", "backup.destination", destination),
    key("cluster.enabled", "", |_, value| match switch(value)? {
        true => Err(format!("this build can't: {CLUSTER}")),
        false => Ok(()),
    }),
];

fn methods(draft: &mut Draft, value: &Value) -> Result<(), String> {
    let methods = texts(value)?;
    if let Some(odd) = methods.iter().find(|method| !["api_key", "jwt"].contains(&method.as_str())) {
        return Err(format!("there is no method `{odd}`: take api_key and jwt"));
    }
    if !methods.iter().any(|method| method == "api_key") {
        return Err("API keys are always taken: name api_key, too".to_owned());
    }
    if !methods.iter().any(|method| method == "jwt") {
        draft.config.api.auth.jwt_secret = None;
    }
    Ok(())
}

/// The one place of backups: a folder, a bucket's address, or a table with `path`, or with `bucket` and `region`.
fn destination(draft: &mut Draft, value: &Value) -> Result<(), String> {
    let places = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    let [place] = places else { return Err("backups go to one place: keep one".to_owned()) };
    let member = |name: &str| place[name].as_str();
    let backup = &mut draft.config.backup;
    match (place.as_str().or(member("path")), member("bucket")) {
        (Some(place), _) => backup.destination = Some(place.to_owned()),
        (None, Some(bucket)) => {
            backup.destination = Some(format!("s3://{bucket}"));
            backup.region = member("region").map(str::to_owned);
        }
        (None, None) => return Err(refused(value, "a folder, or a bucket with its region")),
    }
    Ok(())
}

fn refused(value: &Value, expected: &str) -> String {
    format!("{value} is not {expected}")
}

fn text(value: &Value) -> Result<String, String> {
    value.as_str().map(str::to_owned).ok_or_else(|| refused(value, "a text"))
}

fn texts(value: &Value) -> Result<Vec<String>, String> {
    match value {
        Value::Array(entries) => entries.iter().map(text).collect(),
        one => text(one).map(|one| vec![one]),
    }
}

fn switch(value: &Value) -> Result<bool, String> {
    value.as_bool().ok_or_else(|| refused(value, "true or false"))
}

fn port(value: &Value) -> Result<u16, String> {
    let port = value.as_u64().and_then(|port| u16::try_from(port).ok());
    port.ok_or_else(|| refused(value, "a port"))
}

fn only(value: &Value, word: &str) -> Result<(), String> {
    match value == word {
        true => Ok(()),
        false => Err(format!("it is always `{word}`")),
    }
}

/// Seconds of `30s`, `5m`, `24h` or a number.
fn seconds(value: &Value) -> Result<u64, String> {
    if let Some(secs) = value.as_u64() {
        return Ok(secs);
    }
    let text = text(value)?;
    let factors = [("s", 1), ("m", 60), ("h", 3_600), ("d", 86_400)];
    let read = factors.iter().find_map(|(unit, factor)| {
        text.strip_suffix(*unit)?.trim().parse::<u64>().ok()?.checked_mul(*factor)
    });
    read.ok_or_else(|| refused(value, "a duration such as 30s or 24h"))
}

/// Requests a minute of `1000/min` or a number.
fn rate(value: &Value) -> Result<u64, String> {
    let of_text = || value.as_str()?.strip_suffix("/min")?.trim().parse().ok();
    value.as_u64().or_else(of_text).ok_or_else(|| refused(value, "a rate such as 1000/min"))
}
