//! Tests of the key lifecycle: rotation, revocation and validity, and that no event is written based on an
//! outdated key state.
//!
//! Each test runs on both engines and uses only the store traits. The PostgreSQL-only tests at the end cover
//! an append that is in flight in another process.

use std::sync::Arc;

use bowline_store::{
    AgentKeyChange, AgentKeyFilter, AgentKeyIdentifier, AgentKeyRecord, AgentKeyStatus, ApiKeyAncestor,
    ApiKeyFilter, ApiKeyRecord, ChangeKind, DescendantKeyPolicy, EventLogStore, HashPrefix, KeyChangeOutcome,
    KeyRegistrationOutcome, KeyRetirement, KeyRotation, KeyRotationOutcome, StoreError, VerifiedBatch,
};
use bowline_types::{AgentId, StreamId, TenantId};
use bowline_ves::Hash;
use sqlx::{Connection, PgConnection};
use tokio::task::JoinHandle;

use crate::keys::{agent_key, api_key};
use crate::support::{TestDatabase, TestEngine, run, wait_until_true, within_deadline};
use bowline_conformance::events::{
    append_new_events, at, freshly_verified, new_events, new_stream, read_whole_stream, signer,
};

/// Registers key 1 of a new agent.
async fn agent_with_key(store: &Arc<dyn EventLogStore>) -> AgentKeyIdentifier {
    let key = agent_key(TenantId::random(), AgentId::random(), 1);
    assert_eq!(store.register_agent_key(key.clone()).await.unwrap(), KeyRegistrationOutcome::Created);
    key.name()
}

fn rotation(name: AgentKeyIdentifier, public_key: u8) -> KeyRotation {
    KeyRotation {
        tenant_id: name.tenant_id,
        agent_id: name.agent_id,
        key_id: None,
        public_key: [public_key; 32],
        valid_to: None,
        old_key_id: None,
        retire: KeyRetirement::At(at(100)),
        now: at(10),
    }
}

async fn rotate(
    store: &Arc<dyn EventLogStore>,
    rotation: KeyRotation,
) -> (AgentKeyRecord, Vec<AgentKeyRecord>) {
    match store.rotate_agent_key(rotation).await.unwrap() {
        KeyRotationOutcome::Rotated { key, retired } => (key, retired),
        other => panic!("{other:?}"),
    }
}

fn revoke() -> AgentKeyChange {
    AgentKeyChange::Revoke { reason: Some("laptop lost".to_owned()) }
}

async fn key_of(store: &Arc<dyn EventLogStore>, name: AgentKeyIdentifier) -> AgentKeyRecord {
    store.agent_key(name.tenant_id, name.agent_id, name.key_id).await.unwrap().unwrap()
}

fn epoch(store: &Arc<dyn EventLogStore>) -> u64 {
    store.changes().epoch(ChangeKind::AGENT_KEYS)
}

pub(crate) async fn rotation_registers_new_key_and_expires_old_one(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let name = agent_with_key(&store).await;
    let before = epoch(&store);
    let (key, retired) = rotate(&store, KeyRotation { valid_to: Some(at(999)), ..rotation(name, 7) }).await;
    assert_eq!((key.key_id, key.status, key.valid_to), (2, AgentKeyStatus::Active, Some(at(999))));
    assert_eq!(
        retired.iter().map(|old| (old.key_id, old.valid_to)).collect::<Vec<_>>(),
        [(1, Some(at(100)))]
    );
    assert_eq!(
        (key_of(&store, name).await, key_of(&store, key.name()).await),
        (retired[0].clone(), key.clone())
    );
    assert!(epoch(&store) > before);

    // Repeating the rotation later, as after a lost response, changes nothing.
    let again = KeyRotation { now: at(20), retire: KeyRetirement::At(at(110)), ..rotation(name, 7) };
    assert_eq!(rotate(&store, again).await, (key.clone(), Vec::new()));
    let refused = store.rotate_agent_key(KeyRotation { key_id: Some(1), ..rotation(name, 9) }).await.unwrap();
    assert_eq!(refused, KeyRotationOutcome::Conflict(1));
    let refused =
        store.rotate_agent_key(KeyRotation { old_key_id: Some(5), ..rotation(name, 9) }).await.unwrap();
    assert_eq!(refused, KeyRotationOutcome::UnknownOld(5));

    let back = store.rotate_agent_key(KeyRotation { key_id: Some(1), ..rotation(name, 1) }).await.unwrap();
    assert_eq!(back, KeyRotationOutcome::Outdated(1));
    let retire = KeyRetirement::Revoke { reason: None };
    let (third, retired) =
        rotate(&store, KeyRotation { key_id: Some(30), retire, ..rotation(name, 9) }).await;
    let ids: Vec<_> = retired.iter().map(|old| (old.key_id, old.status, old.revoked_at)).collect();
    let revoked = |id| (id, AgentKeyStatus::Revoked, Some(at(10)));
    assert_eq!((third.key_id, ids), (30, vec![revoked(1), revoked(2)]));
    store.close().await;
    let all = AgentKeyFilter::new(name.tenant_id, Some(name.agent_id), 9);
    let statuses: Vec<_> = database
        .open()
        .await
        .agent_keys(all)
        .await
        .unwrap()
        .iter()
        .map(|key| (key.key_id, key.status))
        .collect();
    use AgentKeyStatus::{Active, Revoked};
    assert_eq!(statuses, [(1, Revoked), (2, Revoked), (30, Active)]);
}

pub(crate) async fn agent_key_revocation_is_permanent(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let name = agent_with_key(&store).await;
    let unknown = AgentKeyIdentifier { key_id: 2, ..name };
    assert_eq!(store.change_agent_key(unknown, revoke(), at(5)).await.unwrap(), KeyChangeOutcome::Unknown);
    let before = epoch(&store);
    let KeyChangeOutcome::Changed(key) = store.change_agent_key(name, revoke(), at(5)).await.unwrap() else {
        panic!("not revoked")
    };
    assert_eq!((key.status, key.revoked_at), (AgentKeyStatus::Revoked, Some(at(5))));
    assert_eq!(key.revoked_reason.as_deref(), Some("laptop lost"));
    let raised = epoch(&store);
    assert!(raised > before);

    let again = store.change_agent_key(name, AgentKeyChange::Revoke { reason: None }, at(50)).await.unwrap();
    assert_eq!(again, KeyChangeOutcome::Revoked(key.clone()));
    let longer = AgentKeyChange::Validity { valid_from: None, valid_to: Some(None) };
    assert_eq!(
        store.change_agent_key(name, longer, at(50)).await.unwrap(),
        KeyChangeOutcome::Revoked(key.clone())
    );
    // The revoked public key cannot be registered again under any key ID of this agent.
    for key_id in [1, 2] {
        let same = AgentKeyRecord { key_id, ..agent_key(name.tenant_id, name.agent_id, 1) };
        assert_eq!(store.register_agent_key(same).await.unwrap(), KeyRegistrationOutcome::Revoked);
    }
    assert_eq!(store.rotate_agent_key(rotation(name, 1)).await.unwrap(), KeyRotationOutcome::Revoked(1));
    let colleague =
        AgentKeyRecord { agent_id: AgentId::random(), ..agent_key(name.tenant_id, name.agent_id, 1) };
    assert_eq!(store.register_agent_key(colleague).await.unwrap(), KeyRegistrationOutcome::Created);
    assert_eq!((key_of(&store, name).await, epoch(&store)), (key, raised));
}

pub(crate) async fn validity_bounds_can_be_changed_separately(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let name = agent_with_key(&store).await;
    let change = async |valid_from, valid_to| {
        store.change_agent_key(name, AgentKeyChange::Validity { valid_from, valid_to }, at(0)).await.unwrap()
    };
    let bounds = async || {
        let key = key_of(&store, name).await;
        (key.valid_from, key.valid_to)
    };
    let before = epoch(&store);
    assert!(matches!(change(Some(Some(at(10))), Some(Some(at(20)))).await, KeyChangeOutcome::Changed(_)));
    assert!(matches!(change(None, Some(Some(at(30)))).await, KeyChangeOutcome::Changed(_)));
    assert_eq!(bounds().await, (Some(at(10)), Some(at(30))));
    let raised = epoch(&store);
    assert!(raised > before + 1);
    assert!(matches!(change(None, Some(Some(at(30)))).await, KeyChangeOutcome::Unchanged(_)));
    assert_eq!(change(None, Some(Some(at(9)))).await, KeyChangeOutcome::Inverted);
    assert_eq!(bounds().await, (Some(at(10)), Some(at(30))));
    assert_eq!(epoch(&store), raised);
    assert!(matches!(change(Some(None), Some(Some(at(9)))).await, KeyChangeOutcome::Changed(_)));
    assert!(matches!(change(None, Some(None)).await, KeyChangeOutcome::Changed(_)));
    assert_eq!(bounds().await, (None, None));
}

pub(crate) async fn keys_are_filtered_by_current_status(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let tenant = TenantId::random();
    let agent = AgentId::random();
    let ends = [None, Some(at(50)), Some(at(100)), None];
    for (key_id, valid_to) in (1..).zip(ends) {
        let key = AgentKeyRecord { valid_to, ..agent_key(tenant, agent, key_id) };
        store.register_agent_key(key.clone()).await.unwrap();
        if key_id == 4 {
            store.change_agent_key(key.name(), revoke(), at(9)).await.unwrap();
        }
    }
    let listed = async |status, now| {
        let filter =
            AgentKeyFilter { status: Some((status, at(now))), ..AgentKeyFilter::new(tenant, None, 9) };
        let keys = store.agent_keys(filter).await.unwrap();
        assert!(keys.iter().all(|key| key.status_at(at(now)) == status));
        keys.iter().map(|key| key.key_id).collect::<Vec<_>>()
    };
    let all = AgentKeyFilter::new(tenant, None, 2);
    let mut keys = store.agent_keys(all).await.unwrap();
    let last = keys.last().unwrap();
    let after = Some((last.created_at, last.agent_id, last.key_id));
    keys.extend(store.agent_keys(AgentKeyFilter { after, ..all }).await.unwrap());
    assert_eq!(keys.iter().map(|key| key.key_id).collect::<Vec<_>>(), [1, 2, 3, 4]);
    assert_eq!(listed(AgentKeyStatus::Active, 50).await, [1, 2, 3]);
    assert_eq!(listed(AgentKeyStatus::Active, 51).await, [1, 3]);
    assert_eq!(listed(AgentKeyStatus::Expired, 51).await, [2]);
    assert_eq!(listed(AgentKeyStatus::Revoked, 51).await, [4]);
    database.execute("UPDATE agent_keys SET status = 'suspended' WHERE key_id = 1").await;
    assert_eq!(listed(AgentKeyStatus::Revoked, 51).await, [1, 4]);
}

pub(crate) async fn concurrent_rotations_register_both_keys(database: Arc<TestDatabase>) {
    let stores = database.open_two().await;
    for _ in 0..5 {
        let name = agent_with_key(&stores[0]).await;
        let start = |user: usize| {
            let store = Arc::clone(&stores[user]);
            let rotation = rotation(name, 10 + user as u8);
            tokio::spawn(async move { rotate(&store, rotation).await.0.key_id })
        };
        let first = start(0);
        let second = start(1);
        let mut ids = [first.await.unwrap(), second.await.unwrap()];
        ids.sort_unstable();
        assert_eq!(ids, [2, 3]);
        let later = key_of(&stores[0], AgentKeyIdentifier { key_id: 3, ..name }).await;
        assert_eq!((later.status, later.valid_to), (AgentKeyStatus::Active, None));
        let earlier = key_of(&stores[1], AgentKeyIdentifier { key_id: 2, ..name }).await;
        assert_eq!(earlier.valid_to, Some(at(100)));
    }
}

async fn append_as_of(
    store: &Arc<dyn EventLogStore>,
    stream: StreamId,
    keys_epoch: u64,
) -> Result<(), StoreError> {
    let batch = VerifiedBatch { events: new_events(stream, 2), keys_epoch };
    store.append(batch, signer(), at(0)).await.map(drop)
}

pub(crate) async fn batch_verified_before_key_change_is_rejected(database: Arc<TestDatabase>) {
    let stores = database.open_two().await;
    let stream = new_stream();
    let name = agent_with_key(&stores[0]).await;
    let old = epoch(&stores[1]);
    let known = new_events(stream, 2);
    let report = stores[1].append(freshly_verified(known.clone()), signer(), at(0)).await.unwrap();
    append_as_of(&stores[1], stream, old).await.unwrap();
    // Change the database directly, without a notification, so that only the append itself can detect the
    // change.
    database.execute("UPDATE change_epochs SET epoch = epoch + 1 WHERE kind = 'agent_keys'").await;
    let refused = append_as_of(&stores[1], stream, old).await.unwrap_err();
    assert!(matches!(refused, StoreError::KeysChanged { epoch } if epoch == old + 1), "{refused}");
    assert!(refused.retryable());
    assert_eq!(epoch(&stores[1]), old + 1, "the append tells its process");
    assert_eq!(read_whole_stream(&stores[1], stream).await.len(), 4);
    append_as_of(&stores[1], stream, epoch(&stores[1])).await.unwrap();
    // A replay writes nothing, so it returns its receipt regardless of the key epoch.
    let replay = VerifiedBatch { events: known, keys_epoch: old };
    let again = stores[0].append(replay, signer(), at(9)).await.unwrap();
    assert_eq!(bowline_conformance::events::receipts(&again), bowline_conformance::events::receipts(&report));

    // A revocation in the other process has the same effect, whether or not its notification has arrived.
    let stale = epoch(&stores[1]);
    let revoked = stores[0].change_agent_key(name, revoke(), at(5)).await.unwrap();
    assert!(matches!(revoked, KeyChangeOutcome::Changed(_)), "{revoked:?}");
    let refused = append_as_of(&stores[1], stream, stale).await.unwrap_err();
    assert!(matches!(refused, StoreError::KeysChanged { .. }), "{refused}");
    // A change that has no effect causes no batch to be rejected.
    let current = epoch(&stores[0]);
    let again = stores[0].change_agent_key(name, revoke(), at(6)).await.unwrap();
    assert!(matches!(again, KeyChangeOutcome::Revoked(_)), "{again:?}");
    append_as_of(&stores[1], stream, current).await.unwrap();
    assert_eq!(read_whole_stream(&stores[0], stream).await.len(), 8);
}

pub(crate) async fn key_registration_does_not_invalidate_batches(database: Arc<TestDatabase>) {
    let stores = database.open_two().await;
    let stream = new_stream();
    let old = epoch(&stores[0]);
    let name = agent_with_key(&stores[0]).await;
    let fresh_agent = KeyRotation { agent_id: AgentId::random(), ..rotation(name, 3) };
    assert_eq!(rotate(&stores[0], fresh_agent).await.0.key_id, 1);
    append_as_of(&stores[1], stream, old).await.unwrap();
    assert_eq!(epoch(&stores[0]), old);
}

/// Returns an API key with the given hash, whose ancestors are the keys with the given hashes.
fn api_key_with_ancestors(hash: u8, ancestor_hashes: &[u8]) -> ApiKeyRecord {
    let to_ancestor = |hash: &u8| ApiKeyAncestor { key_hash: Hash::new([*hash; 32]), rate_limit: Some(5) };
    let ancestor_hashes = ancestor_hashes.iter().map(to_ancestor).collect();
    ApiKeyRecord { key_hash: Hash::new([hash; 32]), ancestors: ancestor_hashes, ..api_key() }
}

pub(crate) async fn api_keys_are_revoked_with_their_creator(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let keys = [
        api_key_with_ancestors(1, &[]),
        api_key_with_ancestors(2, &[1]),
        api_key_with_ancestors(3, &[1, 2]),
        api_key_with_ancestors(4, &[]),
    ];
    for key in &keys {
        store.put_api_key(key.clone()).await.unwrap();
    }
    let usable = async || {
        let mut usable = Vec::new();
        for hash in 1..=6 {
            if store.api_key(Hash::new([hash; 32])).await.unwrap().is_some_and(|key| key.active) {
                usable.push(hash);
            }
        }
        usable
    };
    let revoke = async |hash, policy| {
        let revoked = store.revoke_api_key(Hash::new([hash; 32]), policy, at(7)).await.unwrap();
        revoked.unwrap().descendants_revoked
    };
    assert_eq!((revoke(2, DescendantKeyPolicy::Keep).await, usable().await), (0, vec![1, 3, 4]));
    // A key whose creator has already been revoked is stored as inactive.
    store.put_api_key(api_key_with_ancestors(5, &[1, 2])).await.unwrap();
    store.put_api_key(api_key_with_ancestors(6, &[4])).await.unwrap();
    assert_eq!(usable().await, [1, 3, 4, 6]);
    assert_eq!((revoke(1, DescendantKeyPolicy::Revoke).await, usable().await), (1, vec![4, 6]));
}

/// A key that is created concurrently with its creator's revocation ends up revoked, whichever commits first.
pub(crate) async fn api_key_created_during_revocation_is_revoked(database: Arc<TestDatabase>) {
    let stores = database.open_two().await;
    for round in 0..20_u8 {
        let root = 10 + round;
        let child = 100 + round;
        stores[0].put_api_key(api_key_with_ancestors(root, &[])).await.unwrap();
        let revocation = stores[0].revoke_api_key(Hash::new([root; 32]), DescendantKeyPolicy::Revoke, at(7));
        let (revoked, kept) =
            tokio::join!(revocation, stores[1].put_api_key(api_key_with_ancestors(child, &[root])));
        revoked.unwrap().unwrap();
        kept.unwrap();
        assert!(!stores[0].api_key(Hash::new([child; 32])).await.unwrap().unwrap().active, "round {round}");
    }
}

pub(crate) async fn api_keys_are_listed_and_revoked(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let first = api_key();
    let other_agent =
        ApiKeyRecord { key_hash: Hash::new([5; 32]), agent_id: None, created_at: at(1), ..first.clone() };
    let elsewhere =
        ApiKeyRecord { key_hash: Hash::new([6; 32]), tenant_id: TenantId::random(), ..first.clone() };
    for key in [&other_agent, &first, &elsewhere] {
        store.put_api_key(key.clone()).await.unwrap();
    }
    let observed_epoch = || store.changes().epoch(ChangeKind::API_KEYS);
    let before = observed_epoch();
    let filter =
        ApiKeyFilter { tenant_id: first.tenant_id, agent_id: None, hashes: None, after: None, limit: 9 };
    let list = async |filter| store.api_keys(filter).await.unwrap();
    assert_eq!(list(filter).await, [first.clone(), other_agent.clone()]);
    assert_eq!(list(ApiKeyFilter { limit: 1, ..filter }).await, std::slice::from_ref(&first));
    let behind = |key: &ApiKeyRecord| ApiKeyFilter { after: Some((key.created_at, key.key_hash)), ..filter };
    assert_eq!(list(behind(&first)).await, std::slice::from_ref(&other_agent));
    assert!(list(behind(&other_agent)).await.is_empty());
    let of_agent = ApiKeyFilter { agent_id: first.agent_id, ..filter };
    assert_eq!(list(of_agent).await, std::slice::from_ref(&first));
    let prefixed = |digits: &str| ApiKeyFilter { hashes: HashPrefix::parse(digits), ..filter };
    assert_eq!(list(prefixed("0505050505050505")).await, [other_agent]);
    assert!(list(prefixed("0505050505050506")).await.is_empty());
    assert!(list(prefixed("0606060606060606")).await.is_empty());

    let revoked = ApiKeyRecord { active: false, revoked_at: Some(at(7)), ..first.clone() };
    let revoke = async |hash, now| {
        let revoked = store.revoke_api_key(hash, DescendantKeyPolicy::Revoke, at(now)).await.unwrap();
        revoked.map(|revoked| revoked.key)
    };
    assert_eq!(revoke(first.key_hash, 7).await, Some(revoked.clone()));
    assert!(observed_epoch() > before);
    assert_eq!(revoke(first.key_hash, 70).await, Some(revoked.clone()));
    assert_eq!(revoke(Hash::ZERO, 7).await, None);
    assert_eq!(store.api_key(first.key_hash).await.unwrap(), Some(revoked));
    // Replacing a record raises the epoch because it may be cached. A new record cannot be cached yet.
    let known = observed_epoch();
    store.put_api_key(elsewhere.clone()).await.unwrap();
    let raised = observed_epoch();
    assert!(raised > known);
    store.put_api_key(ApiKeyRecord { key_hash: Hash::new([8; 32]), ..elsewhere }).await.unwrap();
    assert_eq!(observed_epoch(), raised);
}

/// Returns whether a statement that contains `named` is waiting for a lock.
async fn is_waiting_for_lock(observer: &mut PgConnection, named: &str) -> bool {
    let sql = "SELECT EXISTS (SELECT 1 FROM pg_stat_activity WHERE datname = current_database()
               AND wait_event_type = 'Lock' AND query LIKE '%' || $1 || '%')";
    sqlx::query_scalar(sql).bind(named).fetch_one(observer).await.unwrap()
}

async fn wait_until_blocked(database: &TestDatabase, named: &str) {
    let mut looker = database.connect().await;
    within_deadline(async {
        while !is_waiting_for_lock(&mut looker, named).await {
            tokio::task::yield_now().await;
        }
    })
    .await;
}

fn spawn_revocation(
    store: &Arc<dyn EventLogStore>,
    name: AgentKeyIdentifier,
) -> JoinHandle<Result<KeyChangeOutcome, StoreError>> {
    let store = Arc::clone(store);
    tokio::spawn(async move { store.change_agent_key(name, revoke(), at(5)).await })
}

async fn wait_until_revoked(store: &Arc<dyn EventLogStore>, name: AgentKeyIdentifier) {
    wait_until_true(|| async { key_of(store, name).await.status == AgentKeyStatus::Revoked }).await;
}

/// The append waits for its stream's lock while another process revokes the key.
#[test]
fn in_flight_append_is_rejected_after_revocation() {
    run(TestEngine::Postgres, |database: Arc<TestDatabase>| async move {
        let stores = database.open_two().await;
        let stream = new_stream();
        append_new_events(&stores[0], stream, 1).await;
        let name = agent_with_key(&stores[0]).await;
        let old = epoch(&stores[1]);
        let mut holder = database.connect().await;
        let mut lock = holder.begin().await.unwrap();
        sqlx::raw_sql("SELECT * FROM sequence_counters FOR UPDATE").execute(&mut *lock).await.unwrap();
        let appender = Arc::clone(&stores[1]);
        let waiting = tokio::spawn(async move { append_as_of(&appender, stream, old).await });
        wait_until_blocked(&database, "sequence_counters").await;
        let revocation = spawn_revocation(&stores[0], name);
        wait_until_revoked(&stores[0], name).await;
        lock.rollback().await.unwrap();
        let refused = within_deadline(waiting).await.unwrap().unwrap_err();
        assert!(matches!(refused, StoreError::KeysChanged { .. }), "{refused}");
        assert!(matches!(within_deadline(revocation).await.unwrap().unwrap(), KeyChangeOutcome::Changed(_)));
        assert_eq!(read_whole_stream(&stores[0], stream).await.len(), 1);
    });
}

/// An append locks the epoch's row until it commits. An unrelated transaction does not delay a revocation.
#[test]
fn revocation_waits_only_for_in_flight_appends() {
    run(TestEngine::Postgres, |database: Arc<TestDatabase>| async move {
        let store = database.open().await;
        let name = agent_with_key(&store).await;
        let mut unrelated = database.connect().await;
        let mut strange = unrelated.begin().await.unwrap();
        sqlx::raw_sql("SELECT pg_current_xact_id()").execute(&mut *strange).await.unwrap();

        let mut writer = database.connect().await;
        let mut writing = writer.begin().await.unwrap();
        sqlx::raw_sql("SELECT * FROM change_epochs FOR SHARE").execute(&mut *writing).await.unwrap();
        let revocation = spawn_revocation(&store, name);
        wait_until_blocked(&database, "change_epochs").await;
        writing.rollback().await.unwrap();
        assert!(matches!(within_deadline(revocation).await.unwrap().unwrap(), KeyChangeOutcome::Changed(_)));
        strange.rollback().await.unwrap();
    });
}
