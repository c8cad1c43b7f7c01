//! The products' variables on new and existing installations.
//!
//! The variables come from a list, so no test reads the environment.

use std::path::Path;

use bowline_event_log::SecurityProfile;

use super::*;

fn load(data: &Path, variables: &[(&str, &str)]) -> Config {
    let variables = EnvironmentSnapshot::new(
        variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())),
    );
    let mut config = Config::load_from(None, &variables).unwrap();
    config.data = data.to_owned();
    config.apply_variables(&variables);
    assert_eq!(config.problems(), Vec::<String>::new());
    config
}

fn new_installation(variables: &[(&str, &str)]) -> Config {
    load(tempfile::tempdir().unwrap().path(), variables)
}

impl crate::config::load::VariableSource for EnvironmentSnapshot {
    fn get(&self, name: &str) -> Option<String> {
        Self::get(self, name).map(str::to_owned)
    }
}

#[test]
fn replaced_product_settings_refer_only_to_existing_bowline_variables() {
    for name in PRODUCTS.iter().flat_map(ReplacedProduct::native_names) {
        let own = crate::config::environment::ENVIRONMENT.iter().any(|variable| variable.name == name);
        let of_chain = crate::environment().iter().any(|(known, _)| table::matches_pattern(name, known));
        assert!(own || of_chain || !cfg!(feature = "triggers"), "{name}");
    }
}

#[test]
fn db_variables_select_postgresql() {
    let url =
        |variables: &[(&str, &str)]| new_installation(variables).store.url.map(|url| url.reveal().to_owned());
    assert_eq!(
        url(&[("DB_HOST", "db.example"), ("DB_USER", "ann"), ("DB_PASSWORD", "p@ss/1"), ("DB_NAME", "log")])
            .unwrap(),
        "postgres://ann:p%40ss%2F1@db.example:5432/log?sslmode=verify-full"
    );
    assert_eq!(
        url(&[
            ("DB_HOST", "::1"),
            ("DB_USER", "ann"),
            ("DB_NAME", "log"),
            ("DB_PORT", "tcp://10.0.0.7:5432")
        ])
        .unwrap(),
        "postgres://ann@[::1]:5432/log?sslmode=prefer"
    );
    assert_eq!(url(&[("DB_HOST", "db.example")]), None);
    assert_eq!(
        url(&[("DB_PASSWORD", "x"), ("DATABASE_URL", "postgres://own/log")]).unwrap(),
        "postgres://own/log"
    );
}

#[test]
fn db_variables_do_not_replace_an_embedded_database() {
    let data = tempfile::tempdir().unwrap();
    std::fs::write(data.path().join("bowline.db"), "").unwrap();
    let config = load(data.path(), &[("DB_HOST", "db.example"), ("DB_USER", "ann")]);
    assert_eq!(config.store.url, None);
    assert!(config.store.unmet_settings[0].starts_with("DB_HOST: "));
}

#[test]
fn unsupported_security_settings_are_reported_as_unmet() {
    let remote = ("DATABASE_URL", "postgres://db.example/log");
    let cases: &[&[(&str, &str)]] = &[
        &[("VES_SEQUENCER_SECURITY_PROFILE", "pqc-strict")],
        &[("VES_SEQUENCER_SECURITY_PROFILE", "hybird")],
        &[("VES_SEQUENCER_ML_DSA_SEED", "00")],
        &[("PAYLOAD_ENCRYPTION_MODE", "required")],
        &[("PAYLOAD_ENCRYPTION_KEY", "00")],
        &[("SEQUENCER_ENV", "prod"), ("AUTH_MODE", "disabled")],
        &[("SEQUENCER_ENV", "production"), ("BOOTSTRAP_ADMIN_API_KEY", "short but valid")],
        &[("ALLOW_AUTH_DISABLED", "false"), ("AUTH_MODE", "disabled")],
        &[("ALLOW_INSECURE_LOCAL_DB", "true"), remote],
        &[("DB_SSL_MODE", "verify-full"), remote],
        &[("CORS_ALLOW_ORIGINS", "app.example")],
        &[("CORS_ALLOWED_ORIGINS", "*"), ("AUTH_MODE", "disabled")],
        &[("RATE_LIMIT_MODE", "enforcing")],
        &[("SECRETS_BACKEND", "vault")],
        &[("ENABLE_HSTS", "true")],
        &[("ENABLE_HTTPS", "true")],
    ];
    for variables in cases {
        let unmet = new_installation(variables).store.unmet_settings;
        assert!(unmet.len() == 1 && unmet[0].starts_with(variables[0].0), "{variables:?}: {unmet:?}");
    }
}

#[test]
fn supported_security_settings_are_accepted() {
    let config = new_installation(&[
        ("VES_SEQUENCER_SECURITY_PROFILE", "Hybrid"),
        ("PAYLOAD_ENCRYPTION_MODE", "disabled"),
        ("PAYLOAD_ENCRYPTION_KEY", "00"),
        ("DATABASE_URL", "postgres://db.example/log?sslmode=verify-full"),
        ("ALLOW_INSECURE_LOCAL_DB", "false"),
        ("DB_SSL_MODE", "require"),
        ("RATE_LIMIT_MODE", "enforcing"),
        ("RATE_LIMIT_PER_MINUTE", "600"),
        ("TRUSTED_PROXIES", "10.0.0.0/8"),
        ("CORS_ALLOWED_ORIGINS", "https://a.example, https://b.example"),
    ]);
    assert_eq!(config.store.unmet_settings, Vec::<String>::new());
    assert_eq!(config.line.security_profile, SecurityProfile::Hybrid);
    assert!(config.api.trust_proxy_headers);
    assert_eq!(config.api.cors_origins, parse("https://a.example,https://b.example").unwrap());
}

#[test]
fn generic_variables_are_ignored_without_an_identified_product() {
    let data = tempfile::tempdir().unwrap();
    let port = ("PORT", "3001");
    let generic = [
        port,
        ("ENVIRONMENT", "production"),
        ("LOG_LEVEL", "loud"),
        ("JWT_EXPIRY", "5m"),
        ("NODE_ENV", "test"),
    ];
    assert_eq!(load(data.path(), &generic), load(data.path(), &[port]));
    assert!(!load(data.path(), &[("TRUSTED_PROXIES", "0.0.0.0/0")]).api.trust_proxy_headers);
}

#[cfg(feature = "triggers")]
#[test]
fn provider_rate_limit_applies_to_its_chains() {
    let config = new_installation(&[
        ("BASE_SEPOLIA_RPC_INFURA", "http://127.0.0.1:1/infura"),
        ("LINEA_SEPOLIA_RPC_ANKR", "http://127.0.0.1:1/ankr"),
        ("RPC_RATE_LIMIT_INFURA", "7   # per second"),
    ]);
    let limits: Vec<_> = config.indexer.chains.iter().map(|chain| chain.requests_per_sec).collect();
    assert_eq!(limits, [7, 25]);
}

#[cfg(feature = "approvals")]
#[test]
fn cewce_port_applies_only_to_new_installation() {
    let data = tempfile::tempdir().unwrap();
    let variables =
        [("PORT", "3001"), ("HOST", "127.0.0.1"), ("CSPR_CLOUD_ACCESS_TOKEN", "token"), ("JWT_EXPIRY", "2d")];
    let first = load(data.path(), &variables);
    assert_eq!(first.approvals.address, Some("127.0.0.1:3001".parse().unwrap()));
    assert_eq!(first.api.port, 8080);
    assert_eq!(first.approvals.session_hours, 48);
    assert_eq!(first.approvals.casper.access_token.as_ref().unwrap().reveal(), "token");

    let folder = crate::DataFolder::open(data.path()).unwrap();
    folder.admin_key().unwrap();
    let existing = load(data.path(), &variables);
    assert_eq!(existing.approvals.address, None);
    assert_eq!(existing.api.port, 3001);

    first.record_adoption(&folder).unwrap();
    assert_eq!(load(data.path(), &variables), first);
}

#[cfg(feature = "approvals")]
#[test]
fn invalid_casper_key_is_reported_without_its_value() {
    let contract = "ab".repeat(32);
    let config =
        new_installation(&[("CASPER_SECRET_KEY_PEM", "hunter2"), ("WORKFLOW_CONTRACT_HASH", &contract)]);
    let [unmet] = &config.store.unmet_settings[..] else { panic!("{:?}", config.store.unmet_settings) };
    assert!(unmet.starts_with("CASPER_SECRET_KEY_PEM") && !unmet.contains("hunter2"), "{unmet}");
}
