//! The subsystems that a build can omit through Cargo features, and what a node must still know about an
//! omitted one.
//!
//! Such a node rejects the subsystem's settings by name rather than silently ignoring them. It accepts a
//! database that has the subsystem's tables, since it writes to none of them, and its backups include the
//! subsystem's keys. A test in the full build compares this table with the subsystems themselves.

use bowline_subsystem::ProcessRole;

/// A subsystem that a build can omit.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OptionalSubsystem {
    pub(crate) name: &'static str,
    /// The Cargo feature that enables the subsystem.
    pub(crate) feature: &'static str,
    /// Whether this binary includes the subsystem.
    pub(crate) is_built: bool,
    /// The configuration sections that only this subsystem reads.
    pub(crate) sections: &'static [&'static str],
    /// Its role, if it has one of its own.
    pub(crate) role: Option<ProcessRole>,
    /// The version numbers of its migrations.
    pub(crate) migrations: &'static [i64],
    /// Its key files in the data directory.
    pub(crate) key_files: &'static [&'static str],
    /// Whether it keeps files outside the store that backups include.
    pub(crate) has_files: bool,
}

const AGENTS: bool = cfg!(feature = "agents");
const APPROVALS: bool = cfg!(feature = "approvals");
const ANCHOR: bool = cfg!(feature = "anchor");
const CASPER: bool = cfg!(feature = "casper");
const CHAIN: bool = cfg!(feature = "chain");
const CONSUMERS: bool = cfg!(feature = "consumers");
const TRIGGERS: bool = cfg!(feature = "triggers");

/// All optional subsystems, in the same order as the node's list.
pub(crate) const OPTIONAL: &[OptionalSubsystem] = &[
    OptionalSubsystem {
        name: "approvals",
        feature: "approvals",
        is_built: APPROVALS,
        sections: &["approvals"],
        role: None,
        migrations: &[40, 41, 42, 43, 56, 57, 58, 65, 66, 67],
        key_files: &["approvals.key"],
        has_files: false,
    },
    OptionalSubsystem {
        name: "casper",
        feature: "casper",
        is_built: CASPER,
        sections: &["casper"],
        role: Some(ProcessRole { name: "sidecar", application_name: "casper-sidecar" }),
        migrations: &[30, 31, 73],
        key_files: &["casper.key"],
        has_files: false,
    },
    OptionalSubsystem {
        name: "chain",
        feature: "chain",
        is_built: CHAIN,
        sections: &["chain"],
        role: Some(ProcessRole { name: "chain", application_name: "accumen" }),
        migrations: &[76, 87],
        key_files: &["chain.key"],
        has_files: true,
    },
    OptionalSubsystem {
        name: "cluster",
        feature: "agents",
        is_built: AGENTS,
        sections: &["cluster"],
        role: Some(ProcessRole { name: "agents", application_name: "caxton" }),
        migrations: &[],
        key_files: &[],
        has_files: true,
    },
    OptionalSubsystem {
        name: "agents",
        feature: "agents",
        is_built: AGENTS,
        sections: &["agents"],
        role: Some(ProcessRole { name: "agents", application_name: "caxton" }),
        migrations: &[],
        key_files: &["agents.key"],
        has_files: true,
    },
    OptionalSubsystem {
        name: "consumers",
        feature: "consumers",
        is_built: CONSUMERS,
        sections: &["consumers"],
        role: None,
        migrations: &[45],
        key_files: &[],
        has_files: false,
    },
    OptionalSubsystem {
        name: "anchor",
        feature: "anchor",
        is_built: ANCHOR,
        sections: &["anchor"],
        role: None,
        migrations: &[],
        key_files: &[],
        has_files: false,
    },
    OptionalSubsystem {
        name: "actions",
        feature: "triggers",
        is_built: TRIGGERS,
        sections: &[],
        role: None,
        migrations: &[89, 93, 95, 97],
        key_files: &[],
        has_files: false,
    },
    OptionalSubsystem {
        name: "inbound",
        feature: "triggers",
        is_built: TRIGGERS,
        sections: &[],
        role: None,
        migrations: &[77],
        key_files: &[],
        has_files: false,
    },
    OptionalSubsystem {
        name: "indexer",
        feature: "triggers",
        is_built: TRIGGERS,
        sections: &["indexer"],
        role: Some(ProcessRole { name: "indexer", application_name: "ponder-indexers" }),
        migrations: &[],
        key_files: &["indexer.key"],
        has_files: false,
    },
    OptionalSubsystem {
        name: "triggers",
        feature: "triggers",
        is_built: TRIGGERS,
        sections: &["triggers"],
        role: Some(ProcessRole { name: "triggers", application_name: "event-processor" }),
        migrations: &[12, 20, 29, 34, 37, 48, 54, 75, 94, 98, 99],
        key_files: &[],
        has_files: false,
    },
    OptionalSubsystem {
        name: "deliveries",
        feature: "triggers",
        is_built: TRIGGERS,
        sections: &["redis"],
        role: Some(ProcessRole { name: "worker", application_name: "action-workers" }),
        migrations: &[13, 15, 16, 17, 21, 35, 36, 46, 59, 72, 78],
        key_files: &["secrets.key"],
        has_files: false,
    },
];

/// Returns the subsystems that this binary was built without.
pub(crate) fn omitted_subsystems() -> impl Iterator<Item = &'static OptionalSubsystem> {
    OPTIONAL.iter().filter(|part| !part.is_built)
}

/// Returns the error message for a setting that this build does not support, if any. `path` is the setting's
/// dotted path.
pub(crate) fn unsupported_setting_error(path: &str) -> Option<String> {
    let section = path.split('.').next().unwrap_or(path);
    omitted_subsystems().find(|part| part.sections.contains(&section)).map(OptionalSubsystem::omitted_message)
}

/// Returns the error message for a role that this build cannot run, if any.
pub(crate) fn unsupported_role_error(role_name: &str) -> Option<String> {
    omitted_subsystems()
        .filter(|part| part.role.is_some_and(|role| role.name == role_name))
        .last()
        .map(OptionalSubsystem::omitted_message)
}

impl OptionalSubsystem {
    fn omitted_message(&self) -> String {
        let Self { name, feature, .. } = self;
        format!("this build has no `{name}`: {}", bowline_runtime::build_advice(feature))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::subsystem_list::default_subsystems;

    /// In a build that includes a subsystem, the table must agree with the subsystem's own metadata.
    #[test]
    fn optional_subsystem_list_matches_each_built_subsystems_metadata() {
        for known in OPTIONAL.iter().filter(|part| part.is_built) {
            let part = default_subsystems().iter().find(|part| part.name() == known.name).unwrap();
            let registered: Vec<i64> = part.migrations().iter().map(|migration| migration.version).collect();
            assert_eq!(registered, known.migrations, "{}: fill in its migrations here", known.name);
            assert_eq!(part.key_files(), known.key_files, "{}", known.name);
            assert_eq!(part.backup_files().is_some(), known.has_files, "{}", known.name);
            let own = Some(part.role()).filter(|role| *role != ProcessRole::GATEWAY);
            assert_eq!(own, known.role, "{}", known.name);
        }
        assert!(
            omitted_subsystems()
                .all(|missing| default_subsystems().iter().all(|part| part.name() != missing.name))
        );
    }

    #[test]
    fn only_omitted_subsystems_reject_settings_and_roles() {
        for part in OPTIONAL {
            let refused =
                part.sections.iter().map(|section| unsupported_setting_error(&format!("{section}.x")));
            for refused in refused.chain(part.role.map(|role| unsupported_role_error(role.name))) {
                let named =
                    refused.is_some_and(|text| text.contains(&format!("--features {}`", part.feature)));
                assert_eq!(named, !part.is_built, "{}", part.name);
            }
        }
        assert_eq!((unsupported_setting_error("api.port"), unsupported_role_error("gateway")), (None, None));
    }
}
