//! The contract's own records of registered approvals, as the chain's state has them now.
//!
//! They are for people who compare them with an approval. Outcomes are read from deploys; a record tells only whether a
//! registration is still there.

use bowline_types::Timestamp;
use bowline_ves::Hash;
use casper_types::account::AccountHash;
use casper_types::bytesrepr::{FromBytes, deserialize};
use casper_types::{Key, U256};
use serde::Serialize;
use serde_json::{Value, json};
use utoipa::ToSchema;

use super::client::{CallError, Casper};
use super::config::contract_of;

/// The dictionary that has a record for each registration, under its number.
const RECORDS: &str = "workflows";
/// The contract's key of the last number.
const COUNT: &str = "workflow_count";
/// The error of a state that has no such item.
const NO_ITEM: i64 = -32_003;
/// JSON-RPC's code for a parse error.
const UNREADABLE: i64 = -32_700;

/// The values of a record in the order of its bytes.
type Stored = (U256, [u8; 32], [u8; 32], u8, AccountHash, u64, u64, bool);

/// The contract's record of a registration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ContractRecord {
    /// The registration number.
    pub(crate) workflow_id: String,
    /// The hash of the approval's workflow.
    pub(crate) template_hash: String,
    /// The approval's fingerprint.
    pub(crate) data_hash: String,
    /// The state: 0 draft, 1 pending review, 10 approved, 11 rejected, 20 escalated or 30 cancelled. A template stays at 0.
    pub(crate) state: u8,
    /// The account that paid.
    pub(crate) creator: String,
    /// When it was registered.
    #[schema(value_type = String, format = "date-time")]
    pub(crate) created_at: Timestamp,
    /// When the contract last updated it.
    #[schema(value_type = String, format = "date-time")]
    pub(crate) updated_at: Timestamp,
    /// Whether the contract counts it as completed.
    pub(crate) is_completed: bool,
}

impl Casper {
    /// The contract as a key of the chain's state, if one is set.
    pub(crate) fn contract(&self) -> Option<String> {
        let contract = contract_of(self.config().contract.as_deref()?)?;
        Some(Key::Hash(contract.value()).to_formatted_string())
    }

    /// The contract's record under a number, from the global state; none if there is none.
    async fn item(&self, contract: &str, number: &str) -> Result<Option<Value>, CallError> {
        let root = self.read("chain_get_state_root_hash", json!({})).await?;
        let item = json!({ "key": contract, "dictionary_name": RECORDS, "dictionary_item_key": number });
        let asked = json!({
            "state_root_hash": root["state_root_hash"],
            "dictionary_identifier": { "ContractNamedKey": item },
        });
        match self.read("state_get_dictionary_item", asked).await {
            Ok(found) => Ok(Some(found)),
            Err(CallError::Refused { code: NO_ITEM, .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Whether the contract's record under a number has these bytes, whatever else is in it.
    pub(crate) async fn has_record_of(
        &self,
        contract: &str,
        number: &str,
        registered: &[u8],
    ) -> Result<bool, CallError> {
        let Some(found) = self.item(contract, number).await? else { return Ok(false) };
        let bytes = bytes_of(&found).ok_or_else(|| CallError::Refused {
            code: UNREADABLE,
            message: "the contract's record has no bytes".to_owned(),
        })?;
        Ok(bytes.windows(registered.len()).any(|part| part == registered))
    }

    /// The contract's record under a number; none if it has none.
    pub(crate) async fn record(
        &self,
        contract: &str,
        number: &str,
    ) -> Result<Option<ContractRecord>, CallError> {
        let Some(found) = self.item(contract, number).await? else { return Ok(None) };
        let (id, workflow, fingerprint, state, creator, created, updated, is_completed): Stored =
            stored(&found)?;
        let at = |millis: u64| {
            Timestamp::from_micros(i64::try_from(millis).unwrap_or(i64::MAX).saturating_mul(1_000))
        };
        Ok(Some(ContractRecord {
            workflow_id: id.to_string(),
            template_hash: Hash::new(workflow).to_string(),
            data_hash: Hash::new(fingerprint).to_string(),
            state,
            creator: creator.to_formatted_string(),
            created_at: at(created),
            updated_at: at(updated),
            is_completed,
        }))
    }

    /// How many registrations the contract has taken.
    pub(crate) async fn record_count(&self, contract: &str) -> Result<String, CallError> {
        let found = self.read("query_global_state", json!({ "key": contract, "path": [COUNT] })).await?;
        stored::<U256>(&found).map(|count| count.to_string())
    }
}

/// The bytes of the value that an answer about the chain's state holds.
fn bytes_of(answer: &Value) -> Option<Vec<u8>> {
    hex::decode(answer.pointer("/stored_value/CLValue/bytes")?.as_str()?).ok()
}

/// The value that an answer about the chain's state holds.
fn stored<T: FromBytes>(answer: &Value) -> Result<T, CallError> {
    let value = bytes_of(answer).and_then(|bytes| deserialize(bytes).ok());
    value.ok_or_else(|| CallError::away("cannot decode the contract's record"))
}
