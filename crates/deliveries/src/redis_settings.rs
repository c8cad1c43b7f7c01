//! The `redis` section of the configuration. Redis distributes jobs to workers faster than the store does.
//!
//! This module only holds values. Redis is optional: without an address it is not used, and no functionality
//! is lost.

use bowline_types::Secret;
use serde::{Deserialize, Serialize};

/// The Redis connection. A URL takes precedence over host, port and password.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RedisSettings {
    /// `redis://[user[:password]@]host[:port][/database]`, or `rediss://` for TLS with a certificate trusted by this machine (or
    /// `SSL_CERT_FILE`).
    pub url: Option<Secret>,
    /// The host, if there is no URL.
    pub host: Option<String>,
    /// The Redis port.
    pub port: u16,
    /// The Redis password.
    pub password: Option<Secret>,
}

impl Default for RedisSettings {
    fn default() -> Self {
        Self { url: None, host: None, port: 6_379, password: None }
    }
}

impl RedisSettings {
    /// Returns the server's URL, or `None` if Redis is not configured.
    pub fn address(&self) -> Option<Secret> {
        if let Some(url) = &self.url {
            return Some(url.clone());
        }
        let host = self.host.as_ref()?;
        let port = self.port;
        let user = match &self.password {
            Some(password) => format!(":{}@", percent_encode(password.reveal())),
            None => String::new(),
        };
        Some(Secret::new(format!("redis://{user}{host}:{port}")))
    }

    /// Validates the settings and returns the problems found.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let schemes = ["redis://", "rediss://", "unix://", "redis+unix://"];
        if let Some(url) = &self.url
            && !schemes.iter().any(|scheme| url.reveal().starts_with(scheme))
        {
            problems.push("redis.url (REDIS_URL) does not begin with redis://".to_owned());
        }
        if self.url.is_none() && self.host.is_none() && self.password.is_some() {
            problems.push(
                "redis.password (REDIS_PASSWORD) is set without redis.url (REDIS_URL) or redis.host (REDIS_HOST)"
                    .to_owned(),
            );
        }
        problems
    }
}

/// Percent-encodes a password for use in a URL (RFC 3986, section 2.1).
fn percent_encode(text: &str) -> String {
    let mut encoded = String::new();
    bowline_outbound::escape::percent(text, &mut encoded);
    encoded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_is_built_from_the_configured_parts() {
        let of = |config: RedisSettings| config.address().map(|url| url.reveal().to_owned());
        assert_eq!(of(RedisSettings::default()), None);
        let host = RedisSettings { host: Some("redis".to_owned()), ..RedisSettings::default() };
        assert_eq!(of(host.clone()).unwrap(), "redis://redis:6379");
        let with_password = RedisSettings { password: Some(Secret::new("p@ss/w")), port: 6380, ..host };
        assert_eq!(of(with_password.clone()).unwrap(), "redis://:p%40ss%2Fw@redis:6380");
        let url = RedisSettings { url: Some(Secret::new("redis://r:1")), ..with_password };
        assert_eq!(of(url).unwrap(), "redis://r:1");
        let alone = RedisSettings { password: Some(Secret::new("x")), ..RedisSettings::default() };
        assert_eq!(alone.problems().len(), 1);
    }
}
