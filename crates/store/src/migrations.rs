//! Schema migrations. Each change has one file per engine, under the same name, and the history is
//! append-only.
//!
//! A database has a single history with increasing version numbers, recorded in the table
//! `schema_migrations`. Each number belongs to the subsystem that registers it ([`SubsystemMigrations`]), so
//! a binary without a subsystem skips its numbers. A database that is newer than this binary is rejected,
//! because an older binary must not write to a newer schema. A binary built without a subsystem declares that
//! subsystem's numbers ([`DatabaseSchema::with_omitted_versions`]). They may be present, because the binary writes none of
//! their tables, and they are applied by a binary that has the subsystem.
//!
//! The exception to that rejection is a migration whose name ends in `_min_N`: every binary that knows schema
//! version N can still use the database. The name is stored with the migration, so an older binary can read
//! it. A migration without that suffix raises the [storage level](crate::storage_level).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::StoreError;

/// One schema change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Migration {
    /// The migration's version number in the database's history. No two subsystems use the same number.
    pub version: i64,
    /// Its name, which begins with the number in four digits.
    pub name: &'static str,
    /// The statements for SQLite.
    pub sqlite: &'static str,
    /// The statements for PostgreSQL.
    pub postgres: &'static str,
}

impl Migration {
    /// The lowest schema version that a binary must know to use a database with this migration.
    pub fn binary_version_min(&self) -> i64 {
        binary_version_min(self.version, self.name)
    }
}

fn binary_version_min(version: i64, name: &str) -> i64 {
    name.rsplit_once("_min_").and_then(|(_, number)| number.parse().ok()).unwrap_or(version)
}

/// The names of a database's applied migrations, by version.
pub(crate) type MigrationHistory = BTreeMap<i64, String>;

/// The migrations of one subsystem, ascending by number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SubsystemMigrations {
    /// The name of the subsystem that they belong to.
    pub subsystem: &'static str,
    /// Its changes.
    pub migrations: &'static [Migration],
}

/// Lists migrations whose statements are in `migrations/sqlite/NAME.sql` and `migrations/postgres/NAME.sql`,
/// relative to the calling file.
#[macro_export]
macro_rules! migrations {
    ($($version:literal $name:literal),* $(,)?) => {
        &[$($crate::Migration {
            version: $version,
            name: $name,
            sqlite: include_str!(concat!("migrations/sqlite/", $name, ".sql")),
            postgres: include_str!(concat!("migrations/postgres/", $name, ".sql")),
        },)*]
    };
}

/// The event log's own migrations.
const EVENT_LOG_MIGRATIONS: SubsystemMigrations = SubsystemMigrations {
    subsystem: "line",
    migrations: migrations![
        1 "0001_line",
        2 "0002_change_epochs",
        3 "0003_revoked_reason",
        4 "0004_api_key_expiry",
        5 "0005_api_key_rate_limits",
        6 "0006_rate_budgets",
        7 "0007_event_schemas",
        8 "0008_corrections",
        9 "0009_dead_letters",
        10 "0010_anchors",
        11 "0011_sources",
        14 "0014_operators_view",
        18 "0018_sources",
        22 "0022_api_key_makers",
        24 "0024_source_rescans",
        33 "0033_letters_of_tenant",
        47 "0047_audit_log",
        53 "0053_source_times",
        55 "0055_page_sessions",
        68 "0068_leaf_tiles",
        69 "0069_event_id_levels",
        71 "0071_corrections_in_order",
        74 "0074_stream_statistics",
        79 "0079_key_bundles_min_75",
        80 "0080_agent_policies_min_75",
        81 "0081_agent_cursors_min_75",
        82 "0082_key_rotations_min_75",
        83 "0083_archive_min_75",
        84 "0084_erasures_min_75",
        85 "0085_used_features_min_75",
        86 "0086_exclude_unrecorded_use_min_75",
        88 "0088_shared_records_min_75",
        90 "0090_continuity_min_75",
        91 "0091_checkpoint_log_min_75",
        92 "0092_feature_level_4_min_75",
        96 "0096_storage_level_5",
        100 "0100_lasting_changes_min_96",
    ],
};

/// The first version in which commitments can be corrected and have a chain position.
pub(crate) const CORRECTIONS_SINCE: i64 = 8;

/// From this version on an embedded store keeps older leaves in tiles.
pub(crate) const TILES_SINCE: i64 = 68;

/// From this version on events may have hybrid signatures.
pub(crate) const HYBRID_SINCE: i64 = 79;

/// The migrations that a binary knows, those of the event log and of its subsystems, in version order. Cheap
/// to clone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatabaseSchema {
    migrations: Arc<[(&'static str, Migration)]>,
    /// The migration versions of the subsystems that this binary was built without, in ascending order.
    omitted_versions: Arc<[i64]>,
}

impl Default for DatabaseSchema {
    /// The event log's schema, without any subsystem.
    fn default() -> Self {
        Self::with(&[])
    }
}

impl DatabaseSchema {
    /// The schema of the event log and of `subsystems`.
    pub fn with(subsystems: &[SubsystemMigrations]) -> Self {
        let of = |set: &SubsystemMigrations| {
            let subsystem = set.subsystem;
            set.migrations.iter().map(move |migration| (subsystem, *migration))
        };
        let mut all: Vec<_> = [EVENT_LOG_MIGRATIONS].iter().chain(subsystems).flat_map(of).collect();
        all.sort_by_key(|(_, migration)| migration.version);
        Self { migrations: all.into(), omitted_versions: Arc::default() }
    }

    /// Declares the migration numbers of the subsystems that this binary was built without.
    #[must_use]
    pub fn with_omitted_versions(self, numbers: impl IntoIterator<Item = i64>) -> Self {
        let mut left_out: Vec<i64> = numbers.into_iter().collect();
        left_out.sort_unstable();
        Self { omitted_versions: left_out.into(), ..self }
    }

    /// The schema without the migrations after `version`.
    #[must_use]
    pub fn up_to(&self, version: i64) -> Self {
        self.filtered(|number| number <= version)
    }

    /// The schema with only the wanted migrations.
    pub(crate) fn filtered(&self, is_wanted: impl Fn(i64) -> bool) -> Self {
        let wanted = self.migrations().filter(|(_, migration)| is_wanted(migration.version));
        Self { migrations: wanted.copied().collect(), omitted_versions: Arc::clone(&self.omitted_versions) }
    }

    /// The highest number: the schema version that this binary reads and writes.
    pub fn version(&self) -> i64 {
        self.migrations.last().map_or(0, |(_, migration)| migration.version)
    }

    /// Every migration with its subsystem, ascending by number.
    pub fn migrations(&self) -> impl Iterator<Item = &(&'static str, Migration)> {
        self.migrations.iter()
    }

    /// Returns, in order, the migrations that are missing from a database with the versions `applied`.
    ///
    /// # Errors
    /// The database is newer than this binary, or migrations are pending and `apply` is false.
    pub(crate) fn pending(
        &self,
        applied: &BTreeSet<i64>,
        apply: bool,
    ) -> Result<Vec<(&'static str, Migration)>, StoreError> {
        self.reject_newer(applied)?;
        let found = self.database_version(applied);
        let lacks = |(_, migration): &&(&str, Migration)| !applied.contains(&migration.version);
        let pending: Vec<_> = self.migrations.iter().filter(lacks).copied().collect();
        match pending.is_empty() || apply {
            true => Ok(pending),
            false => Err(StoreError::NeedsMigration { found, needed: self.version() }),
        }
    }

    /// The applied versions, except for those of later releases that this binary can ignore.
    pub(crate) fn without_compatible(&self, history: &MigrationHistory) -> BTreeSet<i64> {
        let known = self.version().max(self.omitted_versions.last().copied().unwrap_or(0));
        let matters =
            |version: i64, name: &str| version <= known || binary_version_min(version, name) > known;
        history
            .iter()
            .filter(|(version, name)| matters(**version, name))
            .map(|(version, _)| *version)
            .collect()
    }

    /// Whether the pending migrations would break a node that runs on a database with the versions `applied`.
    pub(crate) fn breaks_running_nodes(&self, applied: &BTreeSet<i64>) -> bool {
        let found = applied.last().copied().unwrap_or(0);
        let is_in_use = |subsystem: &str| {
            self.migrations()
                .any(|(owner, migration)| *owner == subsystem && applied.contains(&migration.version))
        };
        self.migrations()
            .any(|(subsystem, migration)| migration.binary_version_min() > found && is_in_use(subsystem))
    }

    /// Rejects a database that is newer than this binary.
    pub(crate) fn reject_newer(&self, applied: &BTreeSet<i64>) -> Result<(), StoreError> {
        let found = self.database_version(applied);
        let known = self.version();
        if found > known { Err(StoreError::NewerSchema { found, known }) } else { Ok(()) }
    }

    /// The schema version of a database with the versions `applied`: the highest of them, ignoring subsystems
    /// that this binary was built without, or 0 if there is none.
    pub(crate) fn database_version(&self, applied: &BTreeSet<i64>) -> i64 {
        let counts = |number: &&i64| self.omitted_versions.binary_search(number).is_err();
        applied.iter().rev().find(counts).copied().unwrap_or(0)
    }
}

/// A migration that was just applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedMigration {
    /// Its number.
    pub version: i64,
    /// Its name.
    pub name: &'static str,
    /// The subsystem that it belongs to.
    pub subsystem: &'static str,
}

#[cfg(test)]
mod tests {
    use super::*;

    const OTHER: SubsystemMigrations = SubsystemMigrations {
        subsystem: "other",
        migrations: &[Migration { version: 9_000, name: "9000_other", sqlite: "", postgres: "" }],
    };

    fn numbers(schema: &DatabaseSchema) -> BTreeSet<i64> {
        schema.migrations().map(|(_, migration)| migration.version).collect()
    }

    #[test]
    fn migration_numbers_are_unique_and_prefix_their_names() {
        let schema = DatabaseSchema::default();
        assert_eq!(numbers(&schema).len(), schema.migrations().count());
        for (_, migration) in schema.migrations() {
            assert!(migration.name.starts_with(&format!("{:04}_", migration.version)));
        }
    }

    #[test]
    fn newer_schema_is_rejected_and_older_requires_permission_to_migrate() {
        let schema = DatabaseSchema::default();
        let newer = BTreeSet::from([schema.version() + 1]);
        assert!(matches!(schema.pending(&newer, true), Err(StoreError::NewerSchema { .. })));
        let empty = BTreeSet::new();
        assert!(matches!(schema.pending(&empty, false), Err(StoreError::NeedsMigration { .. })));
        assert_eq!(schema.pending(&empty, true).unwrap().len(), schema.migrations().count());
        assert!(schema.pending(&numbers(&schema), false).unwrap().is_empty());
    }

    #[test]
    fn added_subsystem_applies_only_its_own_migrations() {
        let applied = numbers(&DatabaseSchema::default());
        let pending = DatabaseSchema::with(&[OTHER]).pending(&applied, true).unwrap();
        assert_eq!(
            pending.iter().map(|(name, m)| (*name, m.version)).collect::<Vec<_>>(),
            [("other", 9_000)]
        );
    }

    #[test]
    fn migrations_of_absent_subsystem_do_not_block_upgrade() {
        let mut applied = numbers(&DatabaseSchema::default());
        applied.insert(9_000);
        let newest = Migration { version: 9_001, name: "9001_newest", sqlite: "", postgres: "" };
        let newest: &'static [Migration] = Box::leak(Box::new([newest]));
        let schema = DatabaseSchema::with(&[SubsystemMigrations { subsystem: "newest", migrations: newest }]);
        assert_eq!(schema.pending(&applied, true).unwrap().len(), 1);
    }

    #[test]
    fn unknown_applied_migration_is_rejected_unless_declared_as_omitted() {
        let mut applied = numbers(&DatabaseSchema::default());
        applied.insert(9_000);
        assert!(matches!(
            DatabaseSchema::default().pending(&applied, true),
            Err(StoreError::NewerSchema { .. })
        ));
        let without = DatabaseSchema::default().with_omitted_versions([9_000]);
        assert!(without.pending(&applied, false).unwrap().is_empty());
        applied.insert(9_001);
        let refused = without.pending(&applied, true).unwrap_err();
        assert!(matches!(refused, StoreError::NewerSchema { found: 9_001, .. }), "{refused}");
        // An unknown number counts even if the omitted subsystem has a higher one.
        applied = numbers(&DatabaseSchema::default());
        applied.extend([8_999, 9_000]);
        let refused = without.pending(&applied, true).unwrap_err();
        assert!(matches!(refused, StoreError::NewerSchema { found: 8_999, .. }), "{refused}");
    }
}
