//! In-memory job owners for the tests. What a subsystem does with its owners, apart from deliveries, is out
//! of scope here.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use bowline_deliveries::{JobOwner, JobOwnerChanges, JobOwnerRecord, JobOwners, OwnerKind};
use bowline_runtime::async_trait;
use bowline_store::StoreError;
use bowline_types::Timestamp;
use serde_json::{Value, json};
use uuid::Uuid;

/// The kind of the tests' owners.
pub(crate) const TEST_KIND: OwnerKind = OwnerKind::new("trigger");

/// Owners, each with the revision of its last change.
#[derive(Debug, Default)]
pub(crate) struct TestOwners(Mutex<HashMap<Uuid, (JobOwnerRecord, u64)>>);

impl TestOwners {
    pub(crate) fn put(&self, record: JobOwnerRecord) -> JobOwner {
        let owner = JobOwner { kind: TEST_KIND, id: Uuid::new_v4() };
        let revision = self.revision() + 1;
        self.0.lock().unwrap().insert(owner.id, (record, revision));
        owner
    }
}

impl TestOwners {
    pub(crate) fn delete(&self, owner: JobOwner) {
        self.0.lock().unwrap().remove(&owner.id);
    }

    /// Enables or disables an owner.
    pub(crate) fn set_enabled(&self, owner: JobOwner, is_enabled: bool) {
        let next = self.revision() + 1;
        let mut owners = self.0.lock().unwrap();
        let (record, revision) = owners.get_mut(&owner.id).unwrap();
        record.is_enabled = is_enabled;
        *revision = next;
    }
}

#[async_trait]
impl JobOwners for TestOwners {
    fn kind(&self) -> OwnerKind {
        TEST_KIND
    }

    async fn owner(&self, id: Uuid) -> Result<Option<JobOwnerRecord>, StoreError> {
        Ok(self.0.lock().unwrap().get(&id).map(|(record, _)| record.clone()))
    }

    fn revision(&self) -> u64 {
        self.0.lock().unwrap().values().map(|(_, revision)| *revision).max().unwrap_or(0)
    }

    async fn changes(&self, after: u64) -> Result<JobOwnerChanges, StoreError> {
        let revision = self.revision();
        let owners = self.0.lock().unwrap();
        let changed = owners.iter().filter(|(_, (_, revision))| *revision > after).map(|(id, _)| *id);
        Ok(JobOwnerChanges { changed: changed.collect(), revision })
    }

    async fn disable_action(&self, id: Uuid, action_id: Uuid, _now: Timestamp) -> Result<bool, StoreError> {
        let next = self.revision() + 1;
        let mut owners = self.0.lock().unwrap();
        let (record, revision) = owners.get_mut(&id).unwrap();
        let action = record.actions.iter_mut().find(|action| action.action_id == action_id).unwrap();
        let mut config: Value = serde_json::from_str(&action.config).unwrap();
        let is_first = config["enabled"] != json!(false);
        config["enabled"] = json!(false);
        action.config = config.to_string();
        *revision = next;
        Ok(is_first)
    }

    fn example_event(&self) -> Value {
        json!({ "agent_id": "0", "score": 87 })
    }
}

/// Two components must not own the same kind of job, because it would be arbitrary which one is used.
#[tokio::test]
async fn duplicate_owner_kind_is_rejected() {
    let place = crate::test_store::new_database(crate::test_store::TestEngine::Sqlite).await;
    let store = place.open().await;
    let owners: Vec<Arc<dyn JobOwners>> =
        vec![Arc::new(TestOwners::default()), Arc::new(TestOwners::default())];
    let dependencies = bowline_deliveries::DeliveryDependencies {
        store,
        clock: Arc::new(bowline_runtime::SystemClock),
        queue: None,
        owners,
        secrets_key: [7; 32],
        instance: "one".to_owned(),
    };
    let refused =
        bowline_deliveries::DeliveryService::build(&crate::rig::config(), dependencies).unwrap_err();
    assert!(refused.contains("trigger"), "{refused}");
}
