//! Tests for settings from files and variables: their precedence, their expansion, and the message for each
//! mistake.
//!
//! The variables come from a fixed list, so no test reads the environment.

use super::*;

struct FixedVariables(&'static [(&'static str, &'static str)]);

impl VariableSource for FixedVariables {
    fn get(&self, name: &str) -> Option<String> {
        self.0.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned())
    }
}

fn load(
    ending: &str,
    text: &str,
    variables: &'static [(&'static str, &'static str)],
) -> Result<Config, ConfigError> {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join(format!("config.{ending}"));
    std::fs::write(&file, text).unwrap();
    Config::load_from(Some(&file), &FixedVariables(variables))
}

#[test]
fn shown_settings_mask_the_values_of_variables() {
    let config =
        load("yaml", "log: {otlp_endpoint: 'https://traces.example/${KEY}'}", &[("KEY", "hunter2")]).unwrap();
    assert_eq!(config.masked_settings()["log"]["otlp_endpoint"], "https://traces.example/********");
}

#[test]
fn every_variable_maps_to_an_existing_setting() {
    let defaults = serde_json::to_value(Config::default()).unwrap();
    for variable in ENVIRONMENT.iter().filter(|variable| unsupported_setting_error(variable.path).is_none()) {
        let (parent, key) = variable.path.rsplit_once('.').unwrap_or(("", variable.path));
        let parent = if parent.is_empty() { &defaults } else { lookup(&defaults, parent) };
        assert!(parent.get(key).is_some(), "{}", variable.path);
    }
}

#[test]
fn non_utf8_variable_is_not_treated_as_unset() {
    struct NonUtf8Variables;
    impl VariableSource for NonUtf8Variables {
        fn get(&self, _: &str) -> Option<String> {
            None
        }

        fn is_invalid_utf8(&self, name: &str) -> bool {
            ["ADMIN_IP_ALLOWLIST", "LESS_TERMCAP"].contains(&name)
        }
    }
    let refused = Config::load_from(None, &NonUtf8Variables).unwrap_err();
    assert!(matches!(&refused, ConfigError::Garbled(name) if name == "ADMIN_IP_ALLOWLIST"), "{refused}");
}

#[test]
fn environment_overrides_file_and_both_formats_load() {
    let yaml = load("yaml", "api:\n  port: 9000\nstore:\n  readers: 2\n", &[("PORT", "9001")]).unwrap();
    assert_eq!((yaml.api.port, yaml.store.readers), (9001, 2));
    let toml = load("toml", "[line.commitments]\nauto = \"unclaimed\"\nevents = 5\n", &[]).unwrap();
    assert_eq!(toml.line.commitments.events, 5);
}

#[cfg(not(feature = "anchor"))]
#[test]
fn settings_of_omitted_subsystem_are_rejected_by_name() {
    for refused in [
        load("yaml", "anchor:\n  chain_id: 5\n", &[]).unwrap_err().to_string(),
        load("yaml", "", &[("L2_RPC_URL", "http://l2")]).unwrap_err().to_string(),
    ] {
        assert!(refused.contains("this build has no `anchor`"), "{refused}");
    }
}

#[cfg(feature = "triggers")]
#[test]
fn chains_load_from_file_or_well_known_variables() {
    let text = "indexer:\n  chains:\n    - chain_id: 7\n      rpc_urls: http://${RPC_HOST}/x\n";
    let config = load("yaml", text, &[("RPC_HOST", "there")]).unwrap();
    assert_eq!(config.indexer.chains[0].rpc_urls.reveal(), "http://there/x");
    let config = load("yaml", "", &[("BASE_SEPOLIA_RPC_URL", "http://base")]).unwrap();
    assert_eq!(config.indexer.chains[0].chain_id, 84_532);
    let refused = load("yaml", "indexer:\n  chains:\n    - chainid: 7\n", &[]).unwrap_err().to_string();
    assert!(refused.contains("indexer.chains[0]") && refused.contains("chainid"), "{refused}");
}

#[test]
fn native_variable_overrides_alias_and_units_convert() {
    let aliases: &[_] = &[("DB_ACQUIRE_TIMEOUT", "5"), ("SERVER_PORT", "8081"), ("DB_MAX_CONNECTIONS", "50")];
    let config = load("yaml", "", aliases).unwrap();
    assert_eq!(
        (config.store.acquire_ms_max, config.api.port, config.store.connections_max),
        (5_000, 8081, 50)
    );
    let both: &[_] = &[("DB_ACQUIRE_TIMEOUT", "5"), ("DB_ACQUIRE_TIMEOUT_MS", "700"), ("PORT", "1")];
    let config = load("yaml", "", both).unwrap();
    assert_eq!((config.store.acquire_ms_max, config.api.port), (700, 1));
}

#[test]
fn variable_values_are_normalized_before_use() {
    let odd: &[_] = &[
        ("JWT_SECRET", "a secret of at least thirty-two bytes\n"),
        ("SERVER_PORT", "tcp://10.0.0.7:8080"),
        ("REDIS_PORT", "tcp://10.0.0.8:6379"),
        ("HOST", "localhost"),
        ("REQUEST_TIMEOUT_SECS", " 30\r\n"),
    ];
    let config = load("yaml", "api:\n  auth:\n    jwt_issuer: |\n      us\n", odd).unwrap();
    let secret = config.api.auth.jwt_secret.as_ref().unwrap();
    assert_eq!(secret.reveal(), "a secret of at least thirty-two bytes");
    assert_eq!((config.api.port, config.line.limits.request_secs_max), (8080, 30));
    assert_eq!(config.api.auth.jwt_issuer, "us");
    assert!(config.api.host.is_loopback());
    let warnings = variable_warnings(&FixedVariables(odd)).join("; ");
    assert!(warnings.contains("JWT_SECRET") && warnings.contains("SERVER_PORT"), "{warnings}");
    assert!(!warnings.contains("a secret") && !warnings.contains("HOST"), "{warnings}");
    assert!(load("yaml", "", &[("HOST", "no.such.name.invalid")]).unwrap().api.host.is_loopback());
    for (host, is_loopback) in [("[::1]", true), ("::", false), ("127.0.0.1", true)] {
        let config = load("yaml", &format!("api:\n  host: \"{host}\"\n"), &[]).unwrap();
        assert_eq!(config.api.host.is_loopback(), is_loopback, "{host}");
    }
    let refused = load("yaml", "api:\n  host: no.such.name.invalid\n", &[]).unwrap_err().to_string();
    assert!(refused.contains("api.host") && refused.contains("no.such.name.invalid"), "{refused}");
}

#[cfg(feature = "triggers")]
#[test]
fn roles_parse_and_unknown_role_gets_suggestion() {
    let config = load("yaml", "roles: [worker, indexer]\n", &[]).unwrap();
    assert_eq!(config.roles.names(), ["indexer", "worker"]);
    let config = load("yaml", "", &[("BOWLINE_ROLES", "triggers")]).unwrap();
    assert_eq!(config.application_name(), "event-processor");
    let named = load("yaml", "store:\n  application_name: mine\n", &[]).unwrap();
    assert_eq!(named.application_name(), "mine");
    let refused = load("yaml", "roles: gatway\n", &[]).unwrap_err().to_string();
    assert!(refused.contains("roles") && refused.contains("`gateway`"), "{refused}");
}

#[test]
fn expanded_variables_take_the_setting_type() {
    let text = "api:\n  port: ${MY_PORT:-7000}\nstore:\n  url: postgres://${DB_HOST}/x\n";
    let config = load("yaml", text, &[("DB_HOST", "db")]).unwrap();
    assert_eq!(config.api.port, 7000);
    assert_eq!(config.store.url.unwrap().reveal(), "postgres://db/x");
    let missing = load("yaml", text, &[]).unwrap_err().to_string();
    assert!(missing.contains("store.url") && missing.contains("DB_HOST"), "{missing}");
}

#[test]
fn all_invalid_settings_are_reported_together() {
    let text = "api:\n  prot: 1\n  port: yes\nstore:\n  readers: many\n  url: ${NO_SUCH}\nlgo: 1\n";
    let refused = load("yaml", text, &[("DB_MIGRATE_ON_STARTUP", "maybe")]).unwrap_err().to_string();
    for part in ["`api.prot`", "`api.port`", "`store.readers`", "NO_SUCH", "`lgo`", "DB_MIGRATE_ON_STARTUP"] {
        assert!(refused.contains(part), "{part}: {refused}");
    }
}

#[test]
fn invalid_setting_error_includes_its_path() {
    let message = |text: &str| load("yaml", text, &[]).unwrap_err().to_string();
    assert_eq!(message("api:\n  prot: 1\n"), "unknown setting `api.prot`; did you mean `api.port`?");
    assert_eq!(
        message("api.port: 1\n"),
        "setting `api.port`: settings in a file must be nested: write `api: {port: …}`"
    );
    assert!(message("api:\n  port: yes\n").contains("api.port"));
    let strict = load("yaml", "", &[("DB_MIGRATE_ON_STARTUP", "False")]).unwrap_err().to_string();
    assert!(strict.contains("DB_MIGRATE_ON_STARTUP") && strict.contains("neither"), "{strict}");
    assert!(message("api: [").contains("config.yaml"));
}

#[test]
#[cfg(all(feature = "agents", feature = "triggers"))]
fn a_renamed_setting_is_an_error_that_names_its_successor() {
    for (section, previous, current) in [
        ("line: {@}", "bulky_share_percent", "large_request_share_percent"),
        ("line: {limits: {@}}", "bytes_under_way_max", "bytes_in_flight_max"),
        ("triggers: {delivery: {@}}", "barred_hours_max", "breaker_wait_hours_max"),
        ("agents: {@}", "letters_max", "dead_letters_max"),
    ] {
        let load_with = |name: &str| load("yaml", &section.replace('@', &format!("{name}: 9")), &[]);
        load_with(current).unwrap();
        let error = load_with(previous).unwrap_err().to_string();
        assert!(error.contains(&format!("rename it to `{current}`")), "{error}");
    }
}
