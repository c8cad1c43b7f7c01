//! The delivery settings, under `triggers.delivery` in the configuration. Every delivery limit that an
//! operator can change is defined here, with its unit.

use std::time::Duration;

use bowline_outbound::guard::OrganizationClients;
use bowline_outbound::timing::{RETRY_DELAY_SECS_MAX, RETRY_DELAYS_MAX};
use bowline_types::Secret;
use reqwest::Url;
use serde::{Deserialize, Deserializer, Serialize};

use crate::channels::EmailServer;

/// Settings of deliveries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Maximum concurrent deliveries in this process.
    pub workers: usize,
    /// Maximum concurrent deliveries per organization; 0 means four fifths of the workers.
    pub tenant_in_flight_max: usize,
    /// Maximum concurrent deliveries and calls per host or MCP program; 0 means four fifths of the workers.
    pub destination_in_flight_max: usize,
    /// Successive retry delays in seconds; the last is repeated for any further attempts.
    pub retry_secs: Vec<u64>,
    /// Maximum attempts per job, unless its action overrides this; 0 means the number of retry delays plus one.
    pub attempts_max: u32,
    /// Seconds after which jobs of a process that died are delivered by another one.
    pub lease_secs: u64,
    /// Milliseconds between polls for jobs, in addition to wake-ups.
    pub poll_ms: u64,
    /// Seconds to wait for in-flight deliveries at shutdown.
    pub drain_secs: u64,
    /// Hours that a job waits behind open circuit breakers before it becomes a dead letter.
    pub breaker_wait_hours_max: u64,
    /// Days for which delivered and cancelled jobs are kept, with their attempts.
    pub jobs_keep_days: u64,
    /// Days to keep dead letters; 0 keeps them until an operator purges them.
    pub dead_letters_keep_days: u64,
    /// Allowed destinations in addition to public addresses: networks, addresses and `host:port`.
    #[serde(deserialize_with = "texts")]
    pub allow: Vec<String>,
    /// Additional allowed destinations per organization, for up to 100 organizations.
    pub allow_by_organization: Vec<bowline_outbound::OrganizationAllowList>,
    /// The URL of the Telegram Bot API.
    pub telegram_api_url: String,
    /// The bot token for actions that do not specify one.
    pub telegram_bot_token: Option<Secret>,
    /// The mail server: `smtps://user:password@host` or `smtp://…?tls=required`. If omitted, no email is sent.
    pub smtp_url: Option<Secret>,
    /// The sender of emails, such as `Bowline <events@mail.example>`.
    pub smtp_from: Option<String>,
    /// Whether actions may start the local programs listed in `mcp_commands`.
    pub mcp_stdio_allowed: bool,
    /// The allowed command lines, each a list of the program and all its arguments. An action must match one exactly.
    pub mcp_commands: Vec<Vec<String>>,
    /// The `PATH` for these programs, which receive nothing else from this process's environment.
    pub mcp_path: String,
    /// The environment variables that actions may set for these programs, in addition to names that end in `_KEY`, `_PASSWORD`,
    /// `_SECRET` or `_TOKEN`.
    pub mcp_variables: Vec<String>,
}

/// Deserializes a list, or a comma-separated string as given in an environment variable.
fn texts<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum ListOrString {
        Text(String),
        List(Vec<String>),
    }
    Ok(match ListOrString::deserialize(deserializer)? {
        ListOrString::List(list) => list,
        ListOrString::Text(text) => {
            text.split(',').map(str::trim).filter(|part| !part.is_empty()).map(str::to_owned).collect()
        }
    })
}

impl Default for Config {
    fn default() -> Self {
        Self {
            workers: 5,
            tenant_in_flight_max: 0,
            destination_in_flight_max: 0,
            // The early retries cover a deployment, and the later ones an overnight outage and the following
            // day: about 28 hours in total.
            retry_secs: vec![5, 300, 1_800, 7_200, 18_000, 36_000, 36_000],
            attempts_max: 0,
            lease_secs: 60,
            poll_ms: 1_000,
            drain_secs: 10,
            // This exceeds the sum of the retry delays, so an open circuit breaker does not abandon a job
            // that would still be retried.
            breaker_wait_hours_max: 48,
            jobs_keep_days: 30,
            dead_letters_keep_days: 0,
            allow: Vec::new(),
            allow_by_organization: Vec::new(),
            telegram_api_url: "https://api.telegram.org".to_owned(),
            telegram_bot_token: None,
            smtp_url: None,
            smtp_from: None,
            mcp_stdio_allowed: false,
            mcp_commands: Vec::new(),
            mcp_path: "/usr/local/bin:/usr/bin:/bin".to_owned(),
            mcp_variables: Vec::new(),
        }
    }
}

impl Config {
    /// Validates the settings, and returns their problems, if any.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for (name, value, min, max) in [
            ("workers", self.workers as u64, 1, 10_000),
            ("tenant_in_flight_max", self.tenant_in_flight_max as u64, 0, 10_000),
            ("destination_in_flight_max", self.destination_in_flight_max as u64, 0, 10_000),
            ("attempts_max", u64::from(self.attempts_max), 0, 20),
            ("lease_secs", self.lease_secs, 3, 3_600),
            ("poll_ms", self.poll_ms, 10, 60_000),
            ("drain_secs", self.drain_secs, 0, 600),
            ("breaker_wait_hours_max", self.breaker_wait_hours_max, 1, 8_760),
        ] {
            if value < min || value > max {
                problems.push(format!("triggers.delivery.{name} is {value}; must be {min} to {max}"));
            }
        }
        if !(1..=RETRY_DELAYS_MAX).contains(&self.retry_secs.len())
            || self.retry_secs.iter().any(|secs| *secs > RETRY_DELAY_SECS_MAX)
        {
            problems.push(format!(
                "triggers.delivery.retry_secs: must have 1 to {RETRY_DELAYS_MAX} delays of at most {RETRY_DELAY_SECS_MAX} seconds each"
            ));
        }
        if let Err(problem) = OrganizationClients::check(&self.allow, &self.allow_by_organization) {
            problems.push(format!("triggers.delivery.{problem}"));
        }
        if let Err(problem) = self.telegram_api() {
            problems.push(format!("triggers.delivery.telegram_api_url: {problem}"));
        }
        if let Err(problem) = EmailServer::new(self) {
            problems.push(format!("triggers.delivery.{problem}"));
        }
        if self.mcp_stdio_allowed && self.mcp_commands.is_empty() {
            problems.push(
                "triggers.delivery.mcp_stdio_allowed is true and triggers.delivery.mcp_commands is empty: list the \
                 command lines that actions may start, such as [[\"node\", \"/opt/mcp/server.js\", \"stdio\"]]"
                    .to_owned(),
            );
        }
        if self.mcp_commands.iter().any(|command| command.first().is_none_or(String::is_empty)) {
            problems.push(
                "triggers.delivery.mcp_commands: each command line must begin with a program".to_owned(),
            );
        }
        problems
    }

    pub(crate) fn telegram_api(&self) -> Result<Url, String> {
        let url: Url =
            self.telegram_api_url.parse().map_err(|error| format!("is not a valid URL: {error}"))?;
        let is_plain =
            matches!(url.scheme(), "http" | "https") && url.query().is_none() && url.fragment().is_none();
        if is_plain { Ok(url) } else { Err("must be http or https, without a query".to_owned()) }
    }

    /// The maximum number of attempts for a job whose action does not specify one.
    pub(crate) fn default_attempts_max(&self) -> u32 {
        match self.attempts_max {
            0 => u32::try_from(self.retry_secs.len()).unwrap_or(u32::MAX).saturating_add(1),
            max => max,
        }
    }

    pub(crate) fn tenant_max(&self) -> usize {
        self.effective_in_flight_max(self.tenant_in_flight_max)
    }

    pub(crate) fn destination_max(&self) -> usize {
        self.effective_in_flight_max(self.destination_in_flight_max)
    }

    fn effective_in_flight_max(&self, max: usize) -> usize {
        let most = self.workers - (self.workers / 5).max(usize::from(self.workers > 1));
        if max == 0 { most } else { max }
    }

    pub(crate) fn lease_duration(&self) -> Duration {
        Duration::from_secs(self.lease_secs)
    }

    pub(crate) fn poll_interval(&self) -> Duration {
        Duration::from_millis(self.poll_ms)
    }
}

#[cfg(test)]
mod tests {
    use bowline_outbound::OrganizationAllowList;
    use bowline_types::TenantId;

    use super::*;

    #[test]
    fn allow_setting_accepts_list_or_comma_separated_string() {
        for given in [
            r#"{"allow":"10.1.2.0/24, hooks.internal:8443"}"#,
            r#"{"allow":["10.1.2.0/24","hooks.internal:8443"]}"#,
        ] {
            let config: Config = serde_json::from_str(given).unwrap();
            assert_eq!(config.allow, ["10.1.2.0/24", "hooks.internal:8443"]);
            assert_eq!(config.problems(), Vec::<String>::new());
        }
    }

    #[test]
    fn validation_errors_name_the_invalid_setting() {
        assert_eq!(Config::default().problems(), Vec::<String>::new());
        let default = Config::default;
        for (config, named) in [
            (Config { workers: 0, ..default() }, "workers"),
            (Config { allow: vec!["nonsense".to_owned()], ..default() }, "allow"),
            (
                Config {
                    allow_by_organization: vec![OrganizationAllowList {
                        organization: TenantId::NIL,
                        allow: vec!["nonsense".to_owned()],
                    }],
                    ..default()
                },
                "allow_by_organization[0]",
            ),
            (Config { telegram_api_url: "ftp://h".to_owned(), ..default() }, "telegram_api_url"),
            (Config { lease_secs: 1, ..default() }, "lease_secs"),
            (Config { smtp_from: Some("a@b.example".to_owned()), ..default() }, "smtp_url"),
            (
                Config {
                    smtp_url: Some(Secret::new("http://h")),
                    smtp_from: Some("a@b.example".to_owned()),
                    ..default()
                },
                "smtp_url",
            ),
            (Config { retry_secs: Vec::new(), ..default() }, "retry_secs"),
            (Config { retry_secs: vec![RETRY_DELAY_SECS_MAX + 1], ..default() }, "retry_secs"),
            (Config { mcp_stdio_allowed: true, ..default() }, "mcp_commands"),
            (Config { mcp_commands: vec![Vec::new()], ..default() }, "mcp_commands"),
            (Config { breaker_wait_hours_max: 0, ..default() }, "breaker_wait_hours_max"),
        ] {
            assert!(config.problems().join(";").contains(named), "{named}");
        }
        assert_eq!(
            (
                default().default_attempts_max(),
                Config { attempts_max: 3, ..default() }.default_attempts_max()
            ),
            (8, 3)
        );
        assert_eq!(default().tenant_max(), 4);
        assert_eq!(Config { workers: 1, ..default() }.tenant_max(), 1);
        assert_eq!(Config { workers: 2, ..default() }.tenant_max(), 1);
    }
}
