//! Tests of backups on both engines. A restore reproduces the original data, a damaged backup is reported and
//! never restored, and a restore that is interrupted at any step leaves either the old store or the new one.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bowline_node::{
    AuditScope, BackupDestinationOptions, BackupError, BackupManifest, BackupSource, BackupStorageLocation,
    BackupVerifyOptions, CreateBackupOptions, DataFolder, DataFolderError, RestoreDestination,
    RestoreOptions, RestoreReport, RestoreStep, audit, create_backup, list_backups, newest_backup,
    prune_backups, restore_backup, verify_backup,
};
use bowline_store::{AgentKeyChange, AgentKeyIdentifier, EventLogStore, ReadQuery, SnapshotConnection};
use bowline_types::{AgentId, Secret, StreamId};
use sqlx::{Connection as _, PgConnection};

use crate::database::{
    FixtureEventWriter, TestDatabase, TestEngine, at, commit, new_database, populate_store,
};

/// The steps of a restore, in their order.
const STEPS: [RestoreStep; 6] = [
    RestoreStep::Unpacked,
    RestoreStep::Audited,
    RestoreStep::KeysPlaced,
    RestoreStep::LogFolded,
    RestoreStep::PutAside,
    RestoreStep::Swapped,
];

pub(crate) fn folder_destination(path: &Path) -> BackupStorageLocation {
    let location = path.to_str().unwrap().to_owned();
    BackupStorageLocation::open(&BackupDestinationOptions { location, ..BackupDestinationOptions::default() })
        .unwrap()
}

pub(crate) async fn back_up(
    database: &TestDatabase,
    destination: &BackupStorageLocation,
    keys_of: Option<PathBuf>,
    second: i64,
) -> BackupManifest {
    let source = match database.engine() {
        TestEngine::Sqlite => BackupSource::Sqlite(database.sqlite_config().path),
        TestEngine::Postgres => BackupSource::Postgres(Secret::new(database.url())),
    };
    let options = CreateBackupOptions {
        source,
        data: keys_of.unwrap_or_else(|| PathBuf::from("no-keys")),
        has_clear_keys: true,
        is_scheduled: false,
        files: None,
        recipients: Vec::new(),
        now: at(second),
    };
    create_backup(destination, &options, &mut |_, _| ()).await.unwrap()
}

pub(crate) fn restore_options(database: &TestDatabase, data: &Path, replace: bool) -> RestoreOptions {
    let to = match database.engine() {
        TestEngine::Sqlite => RestoreDestination::DataFolder,
        TestEngine::Postgres => RestoreDestination::Database {
            url: Secret::new(database.url()),
            application_name: "bowline".to_owned(),
        },
    };
    RestoreOptions {
        identity_file: None,
        starts_without_key_files: false,
        id: None,
        to,
        data: data.to_owned(),
        replace,
        accept_findings: false,
        migrate: true,
        now: at(100),
    }
}

/// Runs a restore, and aborts it after the step `end` if one is given.
pub(crate) async fn restore(
    destination: &BackupStorageLocation,
    options: &RestoreOptions,
    end: Option<RestoreStep>,
) -> Result<RestoreReport, BackupError> {
    let mut watch = |step| if Some(step) == end { ControlFlow::Break(()) } else { ControlFlow::Continue(()) };
    restore_backup(destination, options, &mut |_, _| (), &mut watch).await
}

/// Returns the data folder for a restore: the database's own folder on SQLite, or a spare folder for the keys
/// on PostgreSQL.
pub(crate) fn restore_data_folder(database: &TestDatabase, spare: &Path) -> PathBuf {
    match database.engine() {
        TestEngine::Sqlite => database.folder().to_owned(),
        TestEngine::Postgres => spare.join("data"),
    }
}

fn verify_options(database: Option<&TestDatabase>) -> BackupVerifyOptions {
    BackupVerifyOptions {
        folder: None,
        identity_file: None,
        data: PathBuf::from("no-keys"),
        database: database.map(|database| Secret::new(database.url())),
    }
}

async fn heads(database: &TestDatabase) -> Vec<(StreamId, u64)> {
    let mut snapshot = database.snapshot().await;
    let streams = snapshot.streams().await.unwrap();
    streams.iter().map(|trace| (trace.stream, trace.counter.unwrap())).collect()
}

async fn revoked_agent_keys(database: &TestDatabase) -> i64 {
    let sql = "SELECT count(*) FROM agent_keys WHERE status = 'revoked'";
    let mut snapshot = database.snapshot().await;
    match snapshot.connection() {
        SnapshotConnection::Sqlite(file) => {
            file.run(move |connection| Ok(connection.query_row(sql, (), |row| row.get(0))?)).await.unwrap()
        }
        SnapshotConnection::Postgres(connection) => {
            sqlx::query_scalar(sql).fetch_one(connection).await.unwrap()
        }
    }
}

async fn assert_audit_is_clean(database: &TestDatabase) {
    let mut snapshot = database.snapshot().await;
    let report = audit(snapshot.as_mut(), AuditScope::default(), &mut |_, _| ()).await.unwrap();
    assert!(report.is_clean(), "{:#?}", report.findings.kept());
}

pub(crate) async fn restored_store_matches_backup_and_accepts_writes(engine: TestEngine) {
    let spare = tempfile::tempdir().unwrap();
    let source = new_database(engine).await;
    let target = new_database(engine).await;
    let filled = populate_store(&source).await;
    let destination = folder_destination(&spare.path().join("backups"));
    assert!(newest_backup(&destination).await.unwrap().is_none());
    // The store is open, so the backup must include the data that is only in the write-ahead log.
    let store = source.open().await;
    let writer = FixtureEventWriter::new(store.as_ref(), &[filled.small.tenant_id]).await;
    writer.append_generated(store.as_ref(), filled.small, 3, 1).await;
    let manifest = back_up(&source, &destination, None, 1).await;
    assert_eq!((manifest.event_count(), manifest.streams.len(), manifest.streams[0].head), (615, 2, 15));
    let events = store.read(ReadQuery::from(filled.small, 1, 100)).await.unwrap().events;
    store.close().await;

    if engine == TestEngine::Postgres {
        // With `amcheck`, the audit inside the restore's transaction also checks each index.
        target.execute("CREATE EXTENSION amcheck").await;
    }
    let restored = restore(
        &destination,
        &restore_options(&target, &restore_data_folder(&target, spare.path()), false),
        None,
    )
    .await;
    let restored = restored.unwrap();
    assert_eq!((restored.audit.events, restored.previous_store), (615, None));
    assert_audit_is_clean(&target).await;
    let store = target.open().await;
    assert_eq!(store.read(ReadQuery::from(filled.small, 1, 100)).await.unwrap().events, events);
    assert_eq!(store.cursor("reader", filled.small).await.unwrap(), 12);
    // The restored store continues with the next sequence number, and a new sequencer key gets the next
    // version.
    let writer = FixtureEventWriter::new(store.as_ref(), &[filled.small.tenant_id]).await;
    writer.append_generated(store.as_ref(), filled.small, 2, 1).await;
    commit(store.as_ref(), filled.small, 11, 17).await;
    let other = store.register_sequencer_key(uuid::Uuid::from_u128(44), [8; 32], at(0)).await.unwrap();
    assert_eq!(other.key_version, 2);
    store.close().await;
    assert_audit_is_clean(&target).await;
    source.remove().await;
    target.remove().await;
}

pub(crate) async fn interrupted_restore_leaves_old_or_new_store(engine: TestEngine) {
    let spare = tempfile::tempdir().unwrap();
    let source = new_database(engine).await;
    let target = new_database(engine).await;
    populate_store(&source).await;
    let destination = folder_destination(&spare.path().join("backups"));
    back_up(&source, &destination, None, 1).await;
    let filled = populate_store(&target).await;
    let store = target.open().await;
    let writer = FixtureEventWriter::new(store.as_ref(), &[filled.large.tenant_id]).await;
    writer.append_generated(store.as_ref(), filled.large, 1, 1).await;
    // This key is active in the backup, and no step may reactivate it.
    let stolen = AgentKeyIdentifier {
        tenant_id: filled.large.tenant_id,
        agent_id: AgentId::from_bytes([2; 16]),
        key_id: 1,
    };
    store.change_agent_key(stolen, AgentKeyChange::Revoke { reason: None }, at(50)).await.unwrap();
    store.close().await;
    let old = heads(&target).await;
    let new = heads(&source).await;
    assert_ne!(old, new);
    let options = restore_options(&target, &restore_data_folder(&target, spare.path()), true);
    let refused = restore(&destination, &RestoreOptions { replace: false, ..options.clone() }, None).await;
    assert!(matches!(refused, Err(BackupError::Occupied(_))), "{refused:?}");
    for step in STEPS {
        let ended = restore(&destination, &options, Some(step)).await;
        assert_eq!(revoked_agent_keys(&target).await, 1, "after {step}");
        let is_step_of_engine =
            engine == TestEngine::Sqlite || !matches!(step, RestoreStep::LogFolded | RestoreStep::PutAside);
        if !is_step_of_engine {
            // PostgreSQL has no such step, so the restore completed and moved the old store aside.
            assert!(ended.unwrap().previous_store.is_some());
            assert_eq!(heads(&target).await, new);
            break;
        }
        assert!(matches!(ended, Err(BackupError::Ended(_))), "{step}: {ended:?}");
        let expected = if step == RestoreStep::Swapped { &new } else { &old };
        assert_eq!(heads(&target).await, *expected, "after {step}");
        assert_audit_is_clean(&target).await;
    }
    if engine == TestEngine::Sqlite {
        let aside = std::fs::read_dir(target.folder()).unwrap().map(|entry| entry.unwrap().path());
        let aside: Vec<_> = aside.filter(|path| path.to_str().unwrap().contains("before-")).collect();
        std::fs::rename(&aside[0], target.sqlite_config().path).unwrap();
        assert_eq!(heads(&target).await, old, "what was put aside is the old store");
    }
    source.remove().await;
    target.remove().await;
}

pub(crate) async fn damaged_backup_is_reported_and_not_restored(engine: TestEngine) {
    let spare = tempfile::tempdir().unwrap();
    let source = new_database(engine).await;
    let target = new_database(engine).await;
    populate_store(&source).await;
    let backups = spare.path().join("backups");
    let destination = folder_destination(&backups);
    let manifest = back_up(&source, &destination, None, 1).await;
    let database = (engine == TestEngine::Postgres).then_some(&target);
    for scratch in [verify_options(None), verify_options(database)] {
        let verified =
            verify_backup(&destination, None, &scratch, AuditScope::default(), &mut |_, _| ()).await;
        let audited = verified.unwrap().audit;
        assert_eq!(audited.is_some(), engine == TestEngine::Sqlite || scratch.database.is_some());
        assert!(audited.is_none_or(|report| report.is_clean() && report.events == 612));
    }
    let options = restore_options(&target, &restore_data_folder(&target, spare.path()), false);
    let file = manifest.files.iter().max_by_key(|file| file.size).unwrap();
    let path = backups.join(manifest.id.as_str()).join(&file.name);
    let good = std::fs::read(&path).unwrap();
    let mut flipped = good.clone();
    flipped[good.len() / 2] ^= 1;
    for damaged in [flipped, good[..good.len() - 1].to_vec(), [&good[..], b"x"].concat(), Vec::new()] {
        std::fs::write(&path, damaged).unwrap();
        let verified =
            verify_backup(&destination, None, &verify_options(None), AuditScope::default(), &mut |_, _| ())
                .await;
        let error = verified.unwrap_err();
        assert!(error.is_backup_defect() && error.to_string().contains(&file.name), "{error}");
        assert!(restore(&destination, &options, None).await.unwrap_err().is_backup_defect());
    }
    std::fs::write(&path, &good).unwrap();
    // A manifest that does not match the store in the files is detected too.
    let manifest_path = backups.join(manifest.id.as_str()).join("manifest.json");
    let text = std::fs::read_to_string(&manifest_path).unwrap();
    std::fs::write(&manifest_path, text.replacen("\"head\": 12", "\"head\": 13", 1)).unwrap();
    let refused = restore(&destination, &options, None).await.unwrap_err();
    assert!(
        matches!(&refused, BackupError::Faulty(problem) if problem.contains("is not at 13")),
        "{refused}"
    );
    // Without a manifest there is no backup.
    std::fs::remove_file(&manifest_path).unwrap();
    assert!(matches!(restore(&destination, &options, None).await, Err(BackupError::Missing(None))));
    // None of the failed restores has left a store behind.
    let nothing = restore(&destination, &options, None).await;
    assert!(matches!(nothing, Err(BackupError::Missing(None))));
    if engine == TestEngine::Sqlite {
        assert!(!target.sqlite_config().path.exists());
    }
    source.remove().await;
    target.remove().await;
}

pub(crate) async fn backup_with_audit_findings_is_not_restored(engine: TestEngine) {
    let spare = tempfile::tempdir().unwrap();
    let source = new_database(engine).await;
    let target = new_database(engine).await;
    populate_store(&source).await;
    source.execute("UPDATE ves_events SET payload = '{}' WHERE entity_version = 600").await;
    let destination = folder_destination(&spare.path().join("backups"));
    back_up(&source, &destination, None, 1).await;
    let refused = restore(
        &destination,
        &restore_options(&target, &restore_data_folder(&target, spare.path()), false),
        None,
    )
    .await;
    assert!(matches!(refused, Err(BackupError::Findings(_))), "{refused:?}");
    let database = (engine == TestEngine::Postgres).then_some(&target);
    let verified =
        verify_backup(&destination, None, &verify_options(database), AuditScope::default(), &mut |_, _| ())
            .await;
    assert_eq!(verified.unwrap().audit.unwrap().findings.total(), 1);
    source.remove().await;
    target.remove().await;
}

/// This applies only to SQLite, because a PostgreSQL server reads its files itself.
#[test]
fn a_damaged_file_is_not_backed_up() {
    crate::database::run(async {
        let spare = tempfile::tempdir().unwrap();
        let database = new_database(TestEngine::Sqlite).await;
        populate_store(&database).await;
        let destination = folder_destination(&spare.path().join("backups"));
        back_up(&database, &destination, None, 1).await;
        let mut file = std::fs::read(database.sqlite_config().path).unwrap();
        let middle = file.len() / 2;
        file[middle..middle + 16_384].fill(0xff);
        std::fs::write(database.sqlite_config().path, file).unwrap();
        let source = BackupSource::Sqlite(database.sqlite_config().path);
        let options = CreateBackupOptions {
            source,
            data: PathBuf::from("no-keys"),
            has_clear_keys: false,
            is_scheduled: false,
            files: None,
            recipients: Vec::new(),
            now: at(2),
        };
        let refused = create_backup(&destination, &options, &mut |_, _| ()).await.unwrap_err();
        // Damage to the schema is detected when the copy is opened, and other damage when it is checked.
        assert!(refused.to_string().contains("file is damaged"), "{refused}");
        assert_eq!(list_backups(&destination).await.unwrap().len(), 1);
    });
}

pub(crate) async fn restore_rejects_a_store_in_use(engine: TestEngine) {
    let spare = tempfile::tempdir().unwrap();
    let source = new_database(engine).await;
    populate_store(&source).await;
    let destination = folder_destination(&spare.path().join("backups"));
    back_up(&source, &destination, None, 1).await;
    let options = restore_options(&source, &restore_data_folder(&source, spare.path()), true);
    let before = heads(&source).await;
    let refused = match source.engine() {
        TestEngine::Sqlite => {
            let _node = DataFolder::open(source.folder()).unwrap();
            restore(&destination, &options, None).await
        }
        TestEngine::Postgres => {
            // A process with a single role uses that role's application name.
            for role in ["casper-sidecar", "event-processor"] {
                let url = format!("{}&application_name={role}", source.url());
                let session = PgConnection::connect(&url).await.unwrap();
                let refused = restore(&destination, &options, None).await;
                assert!(matches!(refused, Err(BackupError::InUse(_))), "{role}: {refused:?}");
                session.close().await.unwrap();
            }
            let store: Arc<dyn EventLogStore> = source.open().await;
            let refused = restore(&destination, &options, None).await;
            store.close().await;
            refused
        }
    };
    let is_in_use =
        matches!(refused, Err(BackupError::InUse(_) | BackupError::Data(DataFolderError::InUse(_))));
    assert!(is_in_use, "{refused:?}");
    assert_eq!(heads(&source).await, before);
    source.remove().await;
}

pub(crate) async fn key_backup_is_optional_and_never_overwrites(engine: TestEngine) {
    use std::os::unix::fs::PermissionsExt;
    let spare = tempfile::tempdir().unwrap();
    let source = new_database(engine).await;
    let target = new_database(engine).await;
    populate_store(&source).await;
    let keys = spare.path().join("keys");
    drop(DataFolder::open(&keys).unwrap().admin_key().unwrap());
    let backups = spare.path().join("backups");
    let destination = folder_destination(&backups);
    assert!(!back_up(&source, &destination, None, 1).await.has_keys());
    let manifest = back_up(&source, &destination, Some(keys.clone()), 2).await;
    assert!(manifest.has_keys());
    let packed = backups.join(manifest.id.as_str()).join("admin.key.gz");
    assert_eq!(std::fs::metadata(packed).unwrap().permissions().mode() & 0o777, 0o600);
    let options = restore_options(&target, &restore_data_folder(&target, spare.path()), true);
    assert_eq!(restore(&destination, &options, None).await.unwrap().keys, ["admin.key"]);
    let placed = options.data.join("admin.key");
    assert_eq!(std::fs::read(&placed).unwrap(), std::fs::read(keys.join("admin.key")).unwrap());
    assert_eq!(std::fs::metadata(&placed).unwrap().permissions().mode() & 0o777, 0o600);
    std::fs::write(&placed, "another").unwrap();
    assert!(restore(&destination, &options, None).await.unwrap().keys.is_empty());
    assert_eq!(std::fs::read_to_string(&placed).unwrap(), "another");
    source.remove().await;
    target.remove().await;
}

pub(crate) async fn pruning_keeps_newest_and_removes_incomplete_backups(engine: TestEngine) {
    let spare = tempfile::tempdir().unwrap();
    let source = new_database(engine).await;
    populate_store(&source).await;
    let backups = spare.path().join("backups");
    let destination = folder_destination(&backups);
    let mut ids = Vec::new();
    for second in [10, 20, 30] {
        ids.push(back_up(&source, &destination, None, second).await.id);
    }
    std::fs::create_dir(backups.join("20250101T000000000Z-00000000")).unwrap();
    std::fs::create_dir(backups.join("somebody-elses")).unwrap();
    let listed = list_backups(&destination).await.unwrap();
    assert!(listed.iter().map(|manifest| &manifest.id).eq(&ids));
    assert_eq!(newest_backup(&destination).await.unwrap().unwrap().id, ids[2]);
    let removed = prune_backups(&destination, 2, bowline_node::BackupPruneScope::All, at(40)).await.unwrap();
    assert_eq!((removed[0].as_str(), &removed[1]), ("20250101T000000000Z-00000000", &ids[0]));
    assert_eq!((removed.len(), list_backups(&destination).await.unwrap().len()), (2, 2));
    assert!(backups.join("somebody-elses").exists());
    source.remove().await;
}

/// A store of the first schema version with one sequencer key, for each engine.
pub(crate) const FIRST_SCHEMA: [&str; 2] = [
    concat!(
        include_str!("../../../store/src/migrations/sqlite/0001_line.sql"),
        "CREATE TABLE schema_migrations (
             version INTEGER PRIMARY KEY, name TEXT NOT NULL, applied_at TEXT NOT NULL) STRICT;
         INSERT INTO schema_migrations VALUES (1, '0001_line', '2025-01-01T00:00:00.000Z');
         INSERT INTO sequencer_keys VALUES (1, zeroblob(16), zeroblob(32), 0)"
    ),
    concat!(
        include_str!("../../../store/src/migrations/postgres/0001_line.sql"),
        "CREATE TABLE schema_migrations (
             version bigint PRIMARY KEY, name text NOT NULL, applied_at timestamptz NOT NULL DEFAULT now());
         INSERT INTO schema_migrations (version, name) VALUES (1, '0001_line');
         INSERT INTO sequencer_keys (sequencer_id, public_key, created_at)
         VALUES ('00000000-0000-0000-0000-000000000000', decode(repeat('00', 32), 'hex'), now())"
    ),
];

pub(crate) async fn old_schema_backup_is_migrated_during_restore(engine: TestEngine) {
    let spare = tempfile::tempdir().unwrap();
    let source = new_database(engine).await;
    let target = new_database(engine).await;
    source.execute(FIRST_SCHEMA[usize::from(engine == TestEngine::Postgres)]).await;
    let destination = folder_destination(&spare.path().join("backups"));
    assert_eq!(back_up(&source, &destination, None, 1).await.schema_version, 1);
    let database = (engine == TestEngine::Postgres).then_some(&target);
    let verified =
        verify_backup(&destination, None, &verify_options(database), AuditScope::default(), &mut |_, _| ())
            .await;
    assert_eq!(verified.unwrap().audit.unwrap().schema_version, bowline_node::schema().version());
    restore(
        &destination,
        &restore_options(&target, &restore_data_folder(&target, spare.path()), false),
        None,
    )
    .await
    .unwrap();
    let store = target.open().await;
    assert_eq!(store.sequencer_keys().await.unwrap().len(), 1);
    let next = store.register_sequencer_key(uuid::Uuid::from_u128(44), [8; 32], at(0)).await.unwrap();
    assert_eq!(next.key_version, 2);
    store.close().await;
    source.remove().await;
    target.remove().await;
}
