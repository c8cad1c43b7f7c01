//! The `append_event` action.
//!
//! The event passes the same checks as a client's, including schemas and reserved stores. It has a dedicated
//! signer, so it cannot be mistaken for a journal event.

use bowline_causation::{
    ActionError, ActionHandler, ActionRequest, CausationJournal, NewJournalEvent, names, parse_arguments,
};
use bowline_event_log::authorship::is_node_store;
use bowline_runtime::async_trait;
use bowline_types::{StoreId, StreamId};
use futures_util::future::try_join;
use serde::Deserialize;
use serde_json::{Map, Value, json};

#[derive(Debug)]
pub(crate) struct AppendEventHandler {
    pub(crate) journal: CausationJournal,
    pub(crate) payload_bytes_max: usize,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AppendEventArguments {
    event_type: String,
    entity_type: String,
    entity_id: String,
    #[serde(default)]
    payload: Map<String, Value>,
    store_id: Option<StoreId>,
}

#[async_trait]
impl ActionHandler for AppendEventHandler {
    async fn perform(&self, request: &ActionRequest) -> Result<Value, ActionError> {
        let AppendEventArguments { event_type, entity_type, entity_id, mut payload, store_id } =
            parse_arguments(&request.arguments)?;
        let ActionRequest { tenant_id, key, provenance, .. } = request;
        if payload.insert("caused_by".to_owned(), json!(provenance.caused_by)).is_some() {
            return Err(ActionError::Rejected(
                "the payload must not have `caused_by`; the node adds it".to_owned(),
            ));
        }
        let payload = Value::Object(payload);
        let bytes_max = self.payload_bytes_max;
        if payload.to_string().len() > bytes_max {
            return Err(ActionError::Rejected(format!("the payload exceeds {bytes_max} bytes")));
        }
        let origin = provenance
            .origin
            .filter(|origin| origin.tenant_id == *tenant_id && !is_node_store(origin.store_id));
        let store_id = store_id.or(origin.map(|origin| origin.store_id)).unwrap_or(names::DERIVED_STORE);
        let stream = StreamId::new(*tenant_id, store_id);
        let new = NewJournalEvent {
            stream,
            signer: names::DERIVED_SIGNER,
            event_id: *key,
            event_type,
            entity: (entity_type, entity_id),
            base_version: None,
            payload,
        };
        // Append the event and the journal's pointer to it concurrently, so that they can share a commit.
        let pointer = self.journal.append_effect_pointer(&provenance.caused_by, stream, *key);
        let ((), event) = try_join(pointer, self.journal.append(new)).await?;
        Ok(json!({ "event_id": key, "store_id": store_id, "sequence_number": event.receipt.sequence_number }))
    }
}
