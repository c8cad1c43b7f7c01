//! Tests of keys when a restore replaces a store, on both engines. Keys that the old store had revoked or
//! expired stay so, whatever its schema version, and an unreadable old store does not block the restore.

use bowline_node::RestoreOptions;
use bowline_store::{
    AgentKeyChange, AgentKeyIdentifier, AgentKeyRecord, AgentKeyStatus, ApiKeyRecord,
    CarriedRevocationCounts, ChangeKind, DescendantKeyPolicy, EventLogStore, KeyRegistrationOutcome,
    Permission, RevocationCarryOver,
};
use bowline_types::{AgentId, TenantId, Timestamp};
use bowline_ves::Hash;

use crate::backups::{
    FIRST_SCHEMA, back_up, folder_destination, restore, restore_data_folder, restore_options,
};
use crate::database::{TestDatabase, TestEngine, at, new_database};

const TENANT: TenantId = TenantId::from_bytes([1; 16]);
const AGENT: AgentId = AgentId::from_bytes([5; 16]);

fn agent_key(key_id: u8, valid_to: Option<Timestamp>) -> AgentKeyRecord {
    AgentKeyRecord {
        tenant_id: TENANT,
        agent_id: AGENT,
        key_id: key_id.into(),
        public_key: [key_id; 32],
        status: AgentKeyStatus::Active,
        valid_from: None,
        valid_to,
        revoked_at: None,
        revoked_reason: None,
        created_at: at(key_id.into()),
    }
}

fn api_key(n: u8) -> ApiKeyRecord {
    ApiKeyRecord {
        key_hash: Hash::new([n; 32]),
        tenant_id: TENANT,
        agent_id: None,
        permissions: vec![Permission::Write],
        store_ids: Vec::new(),
        active: true,
        expires_at: None,
        revoked_at: None,
        rate_limit: None,
        ancestors: Vec::new(),
        created_at: at(n.into()),
    }
}

async fn register(store: &dyn EventLogStore, key: AgentKeyRecord) {
    assert_eq!(store.register_agent_key(key).await.unwrap(), KeyRegistrationOutcome::Created);
}

async fn change(store: &dyn EventLogStore, key_id: u32, change: AgentKeyChange) {
    let name = AgentKeyIdentifier { tenant_id: TENANT, agent_id: AGENT, key_id };
    store.change_agent_key(name, change, at(60)).await.unwrap();
}

async fn revoke(store: &dyn EventLogStore, key_id: u32) {
    change(store, key_id, AgentKeyChange::Revoke { reason: Some("stolen".to_owned()) }).await;
}

async fn agent_key_of(store: &dyn EventLogStore, key_id: u32) -> AgentKeyRecord {
    store.agent_key(TENANT, AGENT, key_id).await.unwrap().unwrap()
}

async fn api_key_of(store: &dyn EventLogStore, n: u8) -> Option<ApiKeyRecord> {
    store.api_key(Hash::new([n; 32])).await.unwrap()
}

fn key_epochs(store: &dyn EventLogStore) -> [u64; 2] {
    [ChangeKind::AGENT_KEYS, ChangeKind::API_KEYS].map(|kind| store.changes().epoch(kind))
}

fn replace_options(database: &TestDatabase, spare: &tempfile::TempDir) -> RestoreOptions {
    restore_options(database, &restore_data_folder(database, spare.path()), true)
}

pub(crate) async fn keys_revoked_after_the_backup_stay_revoked(engine: TestEngine) {
    let spare = tempfile::tempdir().unwrap();
    let database = new_database(engine).await;
    let store = database.open().await;
    for (key_id, valid_to) in [(1, None), (2, None), (3, None), (4, Some(at(200)))] {
        register(store.as_ref(), agent_key(key_id, valid_to)).await;
    }
    for n in [1, 2] {
        store.put_api_key(api_key(n)).await.unwrap();
    }
    let destination = folder_destination(&spare.path().join("backups"));
    back_up(&database, &destination, None, 50).await;

    revoke(store.as_ref(), 2).await;
    for (key_id, end) in [(3, at(90)), (4, at(300))] {
        let valid_to = Some(Some(end));
        change(store.as_ref(), key_id, AgentKeyChange::Validity { valid_from: None, valid_to }).await;
    }
    register(store.as_ref(), agent_key(5, None)).await;
    revoke(store.as_ref(), 5).await;
    store.put_api_key(api_key(3)).await.unwrap();
    for n in [1, 3] {
        store.revoke_api_key(Hash::new([n; 32]), DescendantKeyPolicy::Revoke, at(70)).await.unwrap();
    }
    let epochs = key_epochs(store.as_ref());
    let revoked = [agent_key_of(store.as_ref(), 2).await, agent_key_of(store.as_ref(), 5).await];
    store.close().await;

    let restored = restore(&destination, &replace_options(&database, &spare), None).await.unwrap();
    let ended =
        CarriedRevocationCounts { agent_keys_revoked: 2, agent_keys_shortened: 1, api_keys_revoked: 1 };
    assert_eq!(restored.revocations, RevocationCarryOver::CarriedOver(ended));
    let store = database.open().await;
    let store = store.as_ref();
    assert_eq!([agent_key_of(store, 2).await, agent_key_of(store, 5).await], revoked);
    assert_eq!(agent_key_of(store, 1).await, agent_key(1, None));
    assert_eq!(agent_key_of(store, 3).await, agent_key(3, Some(at(90))));
    assert_eq!(agent_key_of(store, 4).await, agent_key(4, Some(at(200))), "an end never moves back");
    let stolen = AgentKeyRecord { key_id: 6, ..agent_key(5, None) };
    assert_eq!(store.register_agent_key(stolen).await.unwrap(), KeyRegistrationOutcome::Revoked);
    let dead = ApiKeyRecord { active: false, revoked_at: Some(at(70)), ..api_key(1) };
    assert_eq!(api_key_of(store, 1).await, Some(dead));
    assert_eq!(api_key_of(store, 2).await, Some(api_key(2)));
    assert_eq!(api_key_of(store, 3).await, None, "an API key that the backup lacks does not come back");
    let epochs_after = key_epochs(store);
    assert!(epochs_after.iter().zip(epochs).all(|(new, old)| *new > old), "{epochs:?} {epochs_after:?}");
    store.close().await;
    database.remove().await;
}

pub(crate) async fn unreadable_old_store_does_not_block_restore(engine: TestEngine) {
    let spare = tempfile::tempdir().unwrap();
    let database = new_database(engine).await;
    let store = database.open().await;
    register(store.as_ref(), agent_key(1, None)).await;
    let destination = folder_destination(&spare.path().join("backups"));
    back_up(&database, &destination, None, 50).await;
    revoke(store.as_ref(), 1).await;
    let epochs = key_epochs(store.as_ref());
    store.close().await;

    database.execute("ALTER TABLE agent_keys RENAME COLUMN status TO scrambled").await;
    let restored = restore(&destination, &replace_options(&database, &spare), None).await.unwrap();
    assert!(restored.previous_store.is_some());
    assert!(
        matches!(&restored.revocations, RevocationCarryOver::Unreadable(problem) if problem.contains("status")),
        "{:?}",
        restored.revocations
    );
    let store = database.open().await;
    assert_eq!(agent_key_of(store.as_ref(), 1).await, agent_key(1, None));
    assert!(key_epochs(store.as_ref())[0] > epochs[0]);
    store.close().await;

    if engine == TestEngine::Sqlite {
        std::fs::write(database.sqlite_config().path, [0xff; 8_192]).unwrap();
        let restored = restore(&destination, &replace_options(&database, &spare), None).await.unwrap();
        assert!(
            matches!(restored.revocations, RevocationCarryOver::Unreadable(_)),
            "{:?}",
            restored.revocations
        );
        let store = database.open().await;
        assert_eq!(agent_key_of(store.as_ref(), 1).await, agent_key(1, None));
        store.close().await;
    }
    database.remove().await;
}

/// Rows of the first schema version: the revoked agent key 1 and the revoked API key 1.
const REVOKED_IN_FIRST_SCHEMA: [&str; 2] = [
    "INSERT INTO agent_keys (tenant_id, agent_id, key_id, public_key, status, revoked_at, created_at)
     VALUES (x'01010101010101010101010101010101', x'05050505050505050505050505050505', 1,
             x'0101010101010101010101010101010101010101010101010101010101010101', 'revoked', 1750000060000000, 0);
     INSERT INTO api_keys (key_hash, tenant_id, permissions, active, created_at)
     VALUES (x'0101010101010101010101010101010101010101010101010101010101010101',
             x'01010101010101010101010101010101', 'write', 0, 0)",
    "INSERT INTO agent_keys (tenant_id, agent_id, key_id, public_key, status, revoked_at, created_at)
     VALUES ('01010101-0101-0101-0101-010101010101', '05050505-0505-0505-0505-050505050505', 1,
             decode(repeat('01', 32), 'hex'), 'revoked', to_timestamp(1750000060), to_timestamp(0));
     INSERT INTO api_keys (key_hash, tenant_id, permissions, active, created_at)
     VALUES (decode(repeat('01', 32), 'hex'), '01010101-0101-0101-0101-010101010101', 'write', false, to_timestamp(0))",
];

pub(crate) async fn revocations_carry_over_from_an_old_schema(engine: TestEngine) {
    let spare = tempfile::tempdir().unwrap();
    let source = new_database(engine).await;
    let target = new_database(engine).await;
    let store = source.open().await;
    register(store.as_ref(), agent_key(1, None)).await;
    store.put_api_key(api_key(1)).await.unwrap();
    store.close().await;
    let destination = folder_destination(&spare.path().join("backups"));
    back_up(&source, &destination, None, 50).await;
    let of_engine = usize::from(engine == TestEngine::Postgres);
    target.execute(FIRST_SCHEMA[of_engine]).await;
    target.execute(REVOKED_IN_FIRST_SCHEMA[of_engine]).await;

    let restored = restore(&destination, &replace_options(&target, &spare), None).await.unwrap();
    let ended =
        CarriedRevocationCounts { agent_keys_revoked: 1, agent_keys_shortened: 0, api_keys_revoked: 1 };
    assert_eq!(restored.revocations, RevocationCarryOver::CarriedOver(ended));
    let store = target.open().await;
    let revoked =
        AgentKeyRecord { status: AgentKeyStatus::Revoked, revoked_at: Some(at(60)), ..agent_key(1, None) };
    assert_eq!(agent_key_of(store.as_ref(), 1).await, revoked);
    assert_eq!(api_key_of(store.as_ref(), 1).await, Some(ApiKeyRecord { active: false, ..api_key(1) }));
    store.close().await;
    source.remove().await;
    target.remove().await;
}
