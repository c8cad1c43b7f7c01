//! The memory that the triggers of all organizations share: one leaves room to the next, and keeps what it has.

use std::sync::Arc;

use bowline_triggers::{TriggerChanges, TriggerError, TriggerInput, TriggerView};
use bowline_types::TenantId;
use serde_json::json;

use crate::handle::input;
use crate::support::{Process, TestStore};

/// Room for some thirty triggers.
const BYTES: u64 = 10_000;

fn low() -> TriggerInput {
    input(json!([{"condition_type": "score_threshold", "operator": "<", "value": 60}]))
}

/// Makes triggers until there is no more room.
async fn fill(process: &Process, tenant: TenantId) -> Vec<TriggerView> {
    let mut made = Vec::new();
    loop {
        match process.handle.create(tenant, low()).await {
            Ok(trigger) => made.push(trigger),
            Err(TriggerError::TooLarge { max }) => {
                assert!(max <= BYTES);
                return made;
            }
            Err(error) => panic!("{error}"),
        }
    }
}

fn changes(text: &str) -> TriggerChanges {
    serde_json::from_str(text).unwrap()
}

pub(crate) async fn an_organization_leaves_memory_to_the_others(place: Arc<TestStore>) {
    let process = Process::with_memory(&place, BYTES).await;
    let [greedy, other] = [(); 2].map(|()| TenantId::random());
    let made = fill(&process, greedy).await;
    let of_other = fill(&process, other).await;
    assert!(made.len() > of_other.len() && !of_other.is_empty(), "{} {}", made.len(), of_other.len());

    // It has more than its share now: it may change and disable what it has, and enable or add nothing.
    let (first, second) = (made[0].id, made[1].id);
    process.handle.change(greedy, first, changes(r#"{"name": "cow"}"#), None).await.unwrap();
    process.handle.change(greedy, first, changes(r#"{"enabled": false}"#), None).await.unwrap();
    let enabled = process.handle.change(greedy, first, changes(r#"{"enabled": true}"#), None).await;
    assert!(matches!(enabled, Err(TriggerError::TooLarge { .. })), "{enabled:?}");

    // Another process knows what this one wrote.
    let another = Process::with_memory(&place, BYTES).await;
    assert!(fill(&another, greedy).await.is_empty());
    for trigger in &made[1..] {
        another.handle.delete(greedy, trigger.id).await.unwrap();
    }
    assert!(matches!(process.handle.get(greedy, second).await, Err(TriggerError::Absent(_))));
    process.handle.change(greedy, first, changes(r#"{"enabled": true}"#), None).await.unwrap();
    assert!(!fill(&process, other).await.is_empty());
}
