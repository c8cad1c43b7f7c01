//! The single table that maps environment variables to settings.
//!
//! The variables of the products that Bowline replaces are in [`super::originals`].

use std::collections::BTreeSet;
use std::net::IpAddr;

use bowline_runtime::PlantedDefect;

use super::load::VariableSource;
use crate::optional::unsupported_setting_error;

/// An environment variable and the setting that it sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EnvironmentVariableMapping {
    /// The variable.
    pub name: &'static str,
    /// The setting's dotted path.
    pub path: &'static str,
    /// The factor applied to a numeric value, because the variable may use a different unit than the setting.
    pub multiplier: u64,
}

const fn variable_mapping(name: &'static str, path: &'static str) -> EnvironmentVariableMapping {
    EnvironmentVariableMapping { name, path, multiplier: 1 }
}

/// A variable in seconds for a setting in milliseconds.
const fn seconds_mapping(name: &'static str, path: &'static str) -> EnvironmentVariableMapping {
    EnvironmentVariableMapping { name, path, multiplier: 1_000 }
}

/// Every variable that a node with all subsystems reads. If two map to the same setting, the later one wins.
pub(super) const ENVIRONMENT: &[EnvironmentVariableMapping] = &[
    variable_mapping("BOWLINE_DATA", "data"),
    variable_mapping("BOWLINE_ROLES", "roles"),
    variable_mapping("DATABASE_URL", "store.url"),
    variable_mapping("DB_MAX_CONNECTIONS", "store.connections_max"),
    seconds_mapping("DB_ACQUIRE_TIMEOUT", "store.acquire_ms_max"),
    variable_mapping("MAX_DB_CONNECTIONS", "store.connections_max"),
    variable_mapping("DB_ACQUIRE_TIMEOUT_MS", "store.acquire_ms_max"),
    variable_mapping("DB_STATEMENT_TIMEOUT_MS", "store.statement_ms_max"),
    variable_mapping("DB_LOCK_TIMEOUT_MS", "store.lock_ms_max"),
    variable_mapping("DB_APPLICATION_NAME", "store.application_name"),
    variable_mapping("DB_MIGRATE_ON_STARTUP", "store.migrate_on_startup"),
    variable_mapping("DB_STARTUP_MAX_RETRIES", "store.startup_tries_max"),
    variable_mapping("DB_STARTUP_RETRY_DELAY_SECS", "store.startup_retry_secs"),
    variable_mapping("BOWLINE_DISK_FREE_MIB_MIN", "disk.free_mib_min"),
    variable_mapping("BOWLINE_DISK_BALLAST_MIB", "disk.ballast_mib"),
    variable_mapping("REDIS_URL", "redis.url"),
    variable_mapping("REDIS_HOST", "redis.host"),
    variable_mapping("REDIS_PORT", "redis.port"),
    variable_mapping("REDIS_PASSWORD", "redis.password"),
    variable_mapping("SERVER_HOST", "api.host"),
    variable_mapping("SERVER_PORT", "api.port"),
    variable_mapping("HOST", "api.host"),
    variable_mapping("PORT", "api.port"),
    variable_mapping("TLS_CERTIFICATE_FILE", "api.tls.certificate_file"),
    variable_mapping("TLS_KEY_FILE", "api.tls.key_file"),
    variable_mapping("CORS_ORIGINS", "api.cors_origins"),
    variable_mapping("AUTH_MODE", "api.auth.mode"),
    variable_mapping("BOOTSTRAP_ADMIN_API_KEY", "api.auth.bootstrap_admin_api_key"),
    variable_mapping("JWT_SECRET", "api.auth.jwt_secret"),
    variable_mapping("JWT_ISSUER", "api.auth.jwt_issuer"),
    variable_mapping("JWT_AUDIENCE", "api.auth.jwt_audience"),
    variable_mapping("BOWLINE_SSO_ISSUER", "api.auth.sso.issuer"),
    variable_mapping("BOWLINE_SSO_CLIENT_ID", "api.auth.sso.client_id"),
    variable_mapping("BOWLINE_SSO_CLIENT_SECRET", "api.auth.sso.client_secret"),
    variable_mapping("BOWLINE_SSO_PUBLIC_URL", "api.auth.sso.public_url"),
    variable_mapping("ADMIN_IP_ALLOWLIST", "api.admin_ip_allowlist"),
    variable_mapping("METRICS_IP_ALLOWLIST", "api.metrics_ip_allowlist"),
    variable_mapping("TRUST_PROXY_HEADERS", "api.trust_proxy_headers"),
    variable_mapping("TRUST_PROXY_ALLOWLIST", "api.trust_proxy_allowlist"),
    variable_mapping("TRUST_PROXY_GATEWAY", "api.trust_proxy_gateway"),
    variable_mapping("RATE_LIMIT_PER_MINUTE", "api.rate_limits.per_minute"),
    variable_mapping("RATE_LIMIT_WINDOW_SECONDS", "api.rate_limits.window_secs"),
    variable_mapping("RATE_LIMIT_MAX_ENTRIES", "api.rate_limits.entries_max"),
    variable_mapping("SCHEMA_VALIDATION_MODE", "schemas.mode"),
    variable_mapping("CACHE_SCHEMA_MAX", "schemas.cached_max"),
    variable_mapping("CACHE_SCHEMA_TTL_SECS", "schemas.cached_secs"),
    variable_mapping("REQUEST_TIMEOUT_SECS", "line.limits.request_secs_max"),
    variable_mapping("MAX_BODY_SIZE_BYTES", "line.limits.body_bytes_max"),
    variable_mapping("REQUIRE_SIGNED_EXECUTION_CONTROLS", "line.require_signed_execution_controls"),
    variable_mapping("BOWLINE_STATESET_RESPONSES", "api.stateset_responses"),
    variable_mapping("MAX_EVENTS_PER_BATCH", "line.limits.batch_events_max"),
    variable_mapping("MAX_EVENT_PAYLOAD_SIZE", "line.limits.event_payload_bytes_max"),
    variable_mapping("CACHE_AGENT_KEY_MAX", "line.agent_keys_cached_max"),
    variable_mapping("CACHE_AGENT_KEY_TTL_SECS", "line.agent_key_ttl_secs"),
    variable_mapping("L2_RPC_URL", "anchor.rpc_url"),
    variable_mapping("L2_CHAIN_ID", "anchor.chain_id"),
    variable_mapping("SET_REGISTRY_ADDRESS", "anchor.contract"),
    variable_mapping("SEQUENCER_PRIVATE_KEY", "anchor.private_key"),
    variable_mapping("ANCHOR_INTERVAL_SECS", "anchor.interval_secs"),
    variable_mapping("ANCHOR_BATCH_THRESHOLD", "anchor.batch_threshold"),
    variable_mapping("ANCHOR_TRANSACTION_COMMITMENTS_MAX", "anchor.transaction_commitments_max"),
    variable_mapping("ANCHOR_FINALITY_CONFIRMATIONS", "anchor.finality_confirmations"),
    variable_mapping("ANCHOR_FINALITY_POLL_SECS", "anchor.finality_poll_secs"),
    variable_mapping("ANCHOR_RECONCILE_SECS", "anchor.reconcile_secs"),
    variable_mapping("ANCHOR_FEE_GWEI_MAX", "anchor.fee_gwei_max"),
    variable_mapping("ANCHOR_GAS_MAX", "anchor.gas_max"),
    variable_mapping("ANCHOR_REPLACE_AFTER_SECS", "anchor.replace_after_secs"),
    variable_mapping("ANCHOR_CALL_SECS_MAX", "anchor.call_secs_max"),
    variable_mapping("ANCHOR_BREAKER_OPEN_SECS", "anchor.breaker_open_secs"),
    variable_mapping("ANCHOR_LEASE_SECS", "anchor.lease_secs"),
    variable_mapping("ANCHOR_POLL_MS", "anchor.poll_ms"),
    variable_mapping("INDEXER_STATUS_ADDRESS", "indexer.status_address"),
    variable_mapping("INDEXER_RETIRED_CHAINS", "indexer.retired_chains"),
    variable_mapping("BOWLINE_PUBLIC_URL", "approvals.public_url"),
    variable_mapping("CASPER_CHAIN_NAME", "approvals.casper.chain_name"),
    variable_mapping("CASPER_NODE_URL", "approvals.casper.node_url"),
    variable_mapping("CASPER_SIDECAR_URL", "approvals.casper.sidecar_url"),
    variable_mapping("CASPER_SIDECAR_SSE_URL", "approvals.casper.sidecar_sse_url"),
    variable_mapping("CASPER_USE_SIDECAR", "approvals.casper.use_sidecar"),
    variable_mapping("CASPER_SSE_ENABLED", "approvals.casper.sse_enabled"),
    variable_mapping("WORKFLOW_CONTRACT_HASH", "approvals.casper.contract"),
    variable_mapping("BOWLINE_SECRETS_KEY", "triggers.secrets_key"),
    variable_mapping("TELOXIDE_TOKEN", "triggers.delivery.telegram_bot_token"),
    variable_mapping("TELEGRAM_BOT_TOKEN", "triggers.delivery.telegram_bot_token"),
    variable_mapping("SMTP_URL", "triggers.delivery.smtp_url"),
    variable_mapping("SMTP_FROM", "triggers.delivery.smtp_from"),
    variable_mapping("TRIGGERS_DELIVERY_ALLOW", "triggers.delivery.allow"),
    variable_mapping("VES_SEQUENCER_ID", "sequencer.id"),
    variable_mapping("VES_SEQUENCER_SIGNING_KEY", "sequencer.signing_key"),
    variable_mapping("RUST_LOG", "log.filter"),
    variable_mapping("LOG_FORMAT", "log.format"),
    variable_mapping("BOWLINE_LOG_OUTPUT", "log.output"),
    variable_mapping("OTEL_EXPORTER_OTLP_ENDPOINT", "log.otlp_endpoint"),
    variable_mapping("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "log.otlp_traces_endpoint"),
    variable_mapping("OTEL_EXPORTER_OTLP_HEADERS", "log.otlp_headers"),
    variable_mapping("OTEL_EXPORTER_OTLP_TRACES_HEADERS", "log.otlp_headers"),
    variable_mapping("OTEL_EXPORTER_OTLP_PROTOCOL", "log.otlp_protocol"),
    variable_mapping("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "log.otlp_protocol"),
    variable_mapping("OTEL_EXPORTER_OTLP_TIMEOUT", "log.otlp_timeout_ms"),
    variable_mapping("OTEL_EXPORTER_OTLP_TRACES_TIMEOUT", "log.otlp_timeout_ms"),
    variable_mapping("OTEL_EXPORTER_OTLP_CERTIFICATE", "log.otlp_certificate"),
    variable_mapping("OTEL_EXPORTER_OTLP_TRACES_CERTIFICATE", "log.otlp_certificate"),
    variable_mapping("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", "log.otlp_client_certificate"),
    variable_mapping("OTEL_EXPORTER_OTLP_TRACES_CLIENT_CERTIFICATE", "log.otlp_client_certificate"),
    variable_mapping("OTEL_EXPORTER_OTLP_CLIENT_KEY", "log.otlp_client_key"),
    variable_mapping("OTEL_EXPORTER_OTLP_TRACES_CLIENT_KEY", "log.otlp_client_key"),
    variable_mapping("OTEL_SERVICE_NAME", "log.service_name"),
    variable_mapping("OTEL_RESOURCE_ATTRIBUTES", "log.resource_attributes"),
    variable_mapping("OTEL_TRACES_SAMPLER", "log.traces_sampler"),
    variable_mapping("OTEL_TRACES_SAMPLER_ARG", "log.traces_sampler_arg"),
    variable_mapping("OTEL_TRACES_EXPORTER", "log.traces_exporter"),
    variable_mapping("OTEL_SDK_DISABLED", "log.otel_disabled"),
    variable_mapping("LOG_REQUESTS", "api.log_requests"),
    variable_mapping("BOWLINE_ARCHIVE_DESTINATION", "archive.destination"),
    variable_mapping("BOWLINE_BACKUP_DESTINATION", "backup.destination"),
    variable_mapping("BOWLINE_BACKUP_RECIPIENTS", "backup.recipients"),
    variable_mapping("BOWLINE_BACKUP_IDENTITY_FILE", "backup.identity_file"),
    variable_mapping("BOWLINE_ACCEPT_NEW_KEYS", "backup.accept_new_keys"),
    variable_mapping("BOWLINE_BACKUP_TAKEN_FOR_LEVEL", "backup.taken_for_level"),
];

/// The variables that this binary reads, each with the setting that it maps to. A chain's settings have their
/// own variables, prefixed with the network's name.
pub fn environment() -> Vec<(String, &'static str)> {
    let served = ENVIRONMENT.iter().filter(|variable| unsupported_setting_error(variable.path).is_none());
    let served = served.map(|variable| (variable.name.to_owned(), variable.path));
    #[cfg(feature = "triggers")]
    let served = {
        let chains = bowline_indexer::Config::environment_names().into_iter();
        served.chain(chains.map(|name| (name, CHAINS)))
    };
    served.collect()
}

/// The setting that the chains' well-known variables map to.
#[cfg(feature = "triggers")]
const CHAINS: &str = "indexer.chains";

/// Lists this process's variables that have Bowline's prefix but that neither a node nor a command reads,
/// each with the most similar known name. `of_commands` are the variables that the command line reads.
pub fn unrecognized_variables(of_commands: &[String]) -> Vec<(String, Option<String>)> {
    let served = environment().into_iter().map(|(name, _)| name);
    let mut known: Vec<String> = served.chain(of_commands.iter().cloned()).collect();
    if PlantedDefect::current().is_some() {
        known.push(PlantedDefect::VARIABLE.to_owned());
    }
    let set: Vec<String> = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()).collect();
    find_unrecognized(&set, &known)
}

fn find_unrecognized(set: &[String], known: &[String]) -> Vec<(String, Option<String>)> {
    // Kubernetes sets variables named after each service in the other containers, such as
    // BOWLINE_SERVICE_HOST and BOWLINE_PORT.
    let services: Vec<&str> = set.iter().filter_map(|name| name.strip_suffix("_SERVICE_HOST")).collect();
    let is_of_service = |name: &str| {
        let mut behind = services.iter().filter_map(|service| name.strip_prefix(*service));
        behind.any(|behind| behind.starts_with("_SERVICE_") || behind.starts_with("_PORT"))
    };
    let mut unread: Vec<_> = set
        .iter()
        .filter(|name| name.starts_with(PREFIX) && !SCRIPT_VARIABLES.contains(&name.as_str()))
        .filter(|name| !known.contains(name) && !is_of_service(name))
        .map(|name| {
            let scored = known.iter().map(|known| (strsim::jaro_winkler(name, known), known));
            let nearest =
                scored.max_by(|a, b| a.0.total_cmp(&b.0)).filter(|(score, _)| *score >= SIMILARITY_MIN);
            (name.clone(), nearest.map(|(_, known)| known.clone()))
        })
        .collect();
    unread.sort();
    unread
}

/// The variables of the compose file and its scripts.
const SCRIPT_VARIABLES: [&str; 4] = ["BOWLINE_BIND", "BOWLINE_IMAGE", "BOWLINE_LOG", "BOWLINE_VERSION"];

/// The prefix of the variables that only Bowline uses.
const PREFIX: &str = "BOWLINE_";

/// The minimum Jaro-Winkler similarity for suggesting a name. It is high because all of our names share a
/// prefix.
const SIMILARITY_MIN: f64 = 0.93;

/// Returns a variable's value without the trailing line break that files and `echo` leave. Returns `None` for
/// a service address, which Kubernetes sets in other containers under names like ours:
/// `REDIS_PORT=tcp://10.0.0.7:6379`.
pub(super) fn normalize_value<'t>(name: &str, text: &'t str) -> Option<&'t str> {
    let is_service =
        name.ends_with("_PORT") && ["tcp://", "udp://", "sctp://"].iter().any(|p| text.starts_with(p));
    let cleaned = text.trim_end_matches(['\r', '\n']);
    // An empty variable is how many deployments spell "not set".
    Some(cleaned).filter(|cleaned| !is_service && !cleaned.is_empty())
}

/// Whether a variable is meant for this program. Shells and container platforms set `HOST` to the machine's
/// name, on which a node may be unable to listen, so `HOST` is used only if it is an IP address or
/// `localhost`.
pub(super) fn is_applicable_variable(name: &str, text: &str) -> bool {
    let host = text.trim().trim_start_matches('[').trim_end_matches(']');
    name != "HOST" || host == "localhost" || host.parse::<IpAddr>().is_ok()
}

/// Warnings about this process's variables that are not used exactly as written. They never include a value.
pub(super) fn variable_warnings(source: &dyn VariableSource) -> Vec<String> {
    let names: BTreeSet<String> = environment().into_iter().map(|(name, _)| name).collect();
    let remark = |name: String| {
        let text = source.get(&name)?;
        match normalize_value(&name, &text) {
            Some(cleaned) if !is_applicable_variable(&name, cleaned) => Some(format!(
                "{name} is ignored because it is a host name, which shells set automatically: use SERVER_HOST or --host for names"
            )),
            Some(cleaned) if cleaned.len() == text.len() => None,
            Some(_) => Some(format!("{name} ends with a line break, which is ignored")),
            None if text.contains("://") => {
                Some(format!("{name} is ignored because it is a Kubernetes service address"))
            }
            None => None,
        }
    };
    names.into_iter().filter_map(remark).collect()
}

/// The sequencer's seed, for commands that read no settings.
pub(crate) fn sequencer_key_variable() -> Option<String> {
    ProcessEnvironment.get("VES_SEQUENCER_SIGNING_KEY")
}

/// Whether uploads to a bucket carry checksums. The variable is that of Amazon's SDKs, for servers that reject them.
pub(crate) fn sends_checksums() -> bool {
    !ProcessEnvironment
        .get("AWS_REQUEST_CHECKSUM_CALCULATION")
        .is_some_and(|mode| mode.trim().eq_ignore_ascii_case("when_required"))
}

/// The process's environment.
#[derive(Debug, Clone, Copy)]
pub(super) struct ProcessEnvironment;

impl VariableSource for ProcessEnvironment {
    fn get(&self, name: &str) -> Option<String> {
        std::env::var(name).ok()
    }

    fn is_invalid_utf8(&self, name: &str) -> bool {
        matches!(std::env::var(name), Err(std::env::VarError::NotUnicode(_)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_variable_accepts_addresses_but_not_hostnames() {
        for ours in ["0.0.0.0", "::", "[::1]", "localhost"] {
            assert!(is_applicable_variable("HOST", ours), "{ours}");
        }
        assert!(
            !is_applicable_variable("HOST", "build-7.example")
                && is_applicable_variable("SERVER_HOST", "build-7.example")
        );
    }

    #[test]
    fn misspelled_variables_get_suggestions_and_kubernetes_ones_are_ignored() {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        let known = names(&["BOWLINE_ROLES", "BOWLINE_DATA"]);
        let set = names(&[
            "PATH",
            "BOWLINE_DATA",
            "BOWLINE_ROLE",
            "BOWLINE_LOG",
            "BOWLINE_SERVICE_HOST",
            "BOWLINE_SERVICE_PORT_HTTP",
            "BOWLINE_PORT",
            "BOWLINE_PORT_8080_TCP_ADDR",
            "BOWLINE_XYZ",
        ]);
        let expected = [("BOWLINE_ROLE", Some("BOWLINE_ROLES")), ("BOWLINE_XYZ", None)];
        let expected = expected.map(|(name, nearest)| (name.to_owned(), nearest.map(str::to_owned)));
        assert_eq!(find_unrecognized(&set, &known), expected);
    }
}
