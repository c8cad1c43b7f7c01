//! The environment variables of the StateSet sequencer.
//!
//! The table lists what its server reads, and what its manual and deployment files name. Its load tests and clients have variables
//! of their own, which a node does not read.

use bowline_event_log::SecurityProfile;
use bowline_http::AuthMode;

use super::table::{
    ReplacedProduct, VariableRuleInput, VariableRuleResult, honoured, ignored, native, parse_flag, rejected,
};
use super::{apply_cors_origins, database};
use crate::config::Config;

/// The shortest bootstrap key that StateSet accepts in production.
const PRODUCTION_KEY_CHARS_MIN: usize = 32;

pub(super) const PRODUCT: ReplacedProduct = ReplacedProduct {
    name: "StateSet sequencer",
    matches_environment: |variables| !variables.matching("VES_SEQUENCER_*").is_empty(),
    rows: &[
        native(&["DATABASE_URL", "MAX_DB_CONNECTIONS", "DB_ACQUIRE_TIMEOUT_MS", "DB_STATEMENT_TIMEOUT_MS", "DB_LOCK_TIMEOUT_MS"]),
        native(&["DB_APPLICATION_NAME", "DB_MIGRATE_ON_STARTUP", "DB_STARTUP_MAX_RETRIES", "DB_STARTUP_RETRY_DELAY_SECS"]),
        native(&["HOST", "PORT", "REQUEST_TIMEOUT_SECS", "MAX_BODY_SIZE_BYTES", "MAX_EVENTS_PER_BATCH", "MAX_EVENT_PAYLOAD_SIZE"]),
        native(&["AUTH_MODE", "BOOTSTRAP_ADMIN_API_KEY", "JWT_SECRET", "JWT_ISSUER", "JWT_AUDIENCE", "ADMIN_IP_ALLOWLIST"]),
        native(&["TRUST_PROXY_ALLOWLIST", "RATE_LIMIT_PER_MINUTE", "RATE_LIMIT_WINDOW_SECONDS", "RATE_LIMIT_MAX_ENTRIES"]),
        native(&["VES_SEQUENCER_ID", "VES_SEQUENCER_SIGNING_KEY", "SCHEMA_VALIDATION_MODE", "REQUIRE_SIGNED_EXECUTION_CONTROLS"]),
        native(&["CACHE_AGENT_KEY_MAX", "CACHE_AGENT_KEY_TTL_SECS", "CACHE_SCHEMA_MAX", "CACHE_SCHEMA_TTL_SECS"]),
        native(&["L2_RPC_URL", "L2_CHAIN_ID", "SET_REGISTRY_ADDRESS", "SEQUENCER_PRIVATE_KEY", "ANCHOR_INTERVAL_SECS"]),
        native(&["ANCHOR_BATCH_THRESHOLD", "ANCHOR_FINALITY_CONFIRMATIONS", "ANCHOR_FINALITY_POLL_SECS", "ANCHOR_RECONCILE_SECS"]),
        native(&["RUST_LOG", "LOG_FORMAT", "OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_SERVICE_NAME"]),
        honoured(
            &["TRUST_PROXY_HEADERS"],
            "sets `api.trust_proxy_headers`; `true` requires `TRUST_PROXY_ALLOWLIST`, because private networks are not trusted by default",
            |_, _| Ok(None),
        )
        .shared(),
        honoured(
            &["VES_SEQUENCER_SECURITY_PROFILE"],
            "sets `line.security_profile`; `pqc-strict` is rejected",
            apply_security_profile,
        ),
        honoured(&["CORS_ALLOW_ORIGINS"], "sets `api.cors_origins`", apply_cors_origins).shared(),
        honoured(
            &["SEQUENCER_ENV"],
            "any value except `local`, `dev`, `development`, `test`, `testing`, `ci` and `staging` requires authentication, and a \
             bootstrap key of at least 32 characters",
            apply_production_mode,
        ),
        honoured(&["ENVIRONMENT"], "the same as `SEQUENCER_ENV`, which has precedence", |reading, config| {
            match reading.variables.get("SEQUENCER_ENV") {
                Some(_) => Ok(None),
                None => apply_production_mode(reading, config),
            }
        })
        .generic(),
        honoured(&["ALLOW_AUTH_DISABLED"], "if set, it must be `true` for `AUTH_MODE=disabled`", |reading, config| {
            reading.reject_if(!reading.flag()? && config.api.auth.mode == AuthMode::Disabled)
        }),
        honoured(
            &["ALLOW_INSECURE_LOCAL_DB"],
            "if set, `DATABASE_URL` needs `sslmode=require` or stricter, unless this is `true` and the database is local",
            database::require_tls_unless_local,
        ),
        rejected(
            &["PAYLOAD_ENCRYPTION_MODE", "PAYLOAD_ENCRYPTION_KEY", "PAYLOAD_ENCRYPTION_KEYS", "PAYLOAD_ENCRYPTION_KEYS_BY_TENANT"],
            "the node does not encrypt payloads at rest, and StateSet did so only for unsigned events and proofs; encrypt the \
             database's disk or let clients encrypt, then set `PAYLOAD_ENCRYPTION_MODE=disabled`",
            |reading, _| {
                let mode = reading.variables.get("PAYLOAD_ENCRYPTION_MODE").unwrap_or("required");
                reading.reject_if(!mode.trim().eq_ignore_ascii_case("disabled") && parse_flag(mode) != Ok(false))
            },
        ),
        rejected(
            &["VES_SEQUENCER_ML_DSA_SEED"],
            "receipts are signed with Ed25519 only; unset the variable to accept that",
            |reading, _| reading.reject_if(true),
        ),
        ignored(&["READ_DATABASE_URL", "READ_DB_*", "READ_MAX_DB_CONNECTIONS", "READ_MIN_DB_CONNECTIONS"], "all reads use the primary database")
            .shared(),
        ignored(&["MIN_DB_CONNECTIONS", "DB_IDLE_TIMEOUT_SECS", "DB_MAX_LIFETIME_SECS"], "the pool opens and closes connections as needed")
            .shared(),
        ignored(&["DB_IDLE_IN_TX_TIMEOUT_MS"], "idle transactions always end after 60 seconds"),
        ignored(&["GRPC_PORT", "GRPC_DISABLED", "GRPC_REQUEST_TIMEOUT_SECS"], "gRPC is not supported").shared(),
        ignored(&["PUBLIC_AGENT_REGISTRATION_*"], "self-registration is always off; administrators register agents"),
        ignored(&["X402_BATCH_*", "X402_NONCE_CLEANUP_INTERVAL_SECS"], "x402 payments are not supported"),
        ignored(&["VES_STARK_*"], "STARK proofs are never accepted"),
        ignored(&["VES_STRICT_FORMAT_VALIDATION"], "hashes and signatures are always verified on their decoded bytes"),
        ignored(&["AUDIT_LOG_ENABLED"], "the audit log is always on").generic(),
        ignored(&["WORKER_LEADER_ELECTION"], "background work always runs under a lease"),
        ignored(
            &["CACHE_COMMITMENT_*", "CACHE_PROOF_*", "CACHE_VES_*"],
            "the cache for commitments and proofs has a fixed size",
        ),
        ignored(&["KEY_CACHE_TTL_SECS"], "a revocation takes effect at once, whatever is cached").generic(),
        ignored(&["MONITORING_INTERVAL_SECS"], "metrics are updated at fixed intervals").generic(),
        ignored(
            &["LOG_LEVEL", "LOG_JSON", "LOG_CONSOLE", "OTEL_SAMPLE_RATE", "OTEL_SERVICE_VERSION"],
            "StateSet's server does not apply it either; use `RUST_LOG`, `LOG_FORMAT` and `OTEL_TRACES_SAMPLER`",
        )
        .generic(),
    ],
};

fn apply_security_profile(input: &VariableRuleInput<'_>, config: &mut Config) -> VariableRuleResult {
    match input.normalized_value().as_str() {
        "legacy" => Ok(None),
        "hybrid" => {
            config.line.security_profile = SecurityProfile::Hybrid;
            Ok(None)
        }
        "pqc-strict" => Err(
            "`pqc-strict` is not supported, because a Merkle leaf binds an Ed25519 signature; use `hybrid`"
                .to_owned(),
        ),
        other => Err(format!("unknown profile `{other}`; expected `legacy` or `hybrid`")),
    }
}

fn apply_production_mode(input: &VariableRuleInput<'_>, config: &mut Config) -> VariableRuleResult {
    if ["local", "dev", "development", "test", "testing", "ci", "staging"]
        .contains(&input.normalized_value().as_str())
    {
        return Ok(None);
    }
    let auth = &config.api.auth;
    if auth.mode == AuthMode::Disabled {
        return Err("AUTH_MODE=disabled is not allowed in production".to_owned());
    }
    if auth
        .bootstrap_admin_api_key
        .as_ref()
        .is_some_and(|key| key.reveal().trim().len() < PRODUCTION_KEY_CHARS_MIN)
    {
        return Err(format!(
            "BOOTSTRAP_ADMIN_API_KEY must have at least {PRODUCTION_KEY_CHARS_MIN} characters in production"
        ));
    }
    Ok(None)
}
