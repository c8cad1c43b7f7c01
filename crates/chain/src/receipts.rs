//! Paginated search of receipts and contract events by contract, sender, type and height.
//!
//! A page ends at its limit of receipts or bytes, and includes the cursor of the next page. A search for a
//! rare term may also end early, possibly with an empty page. The route reserves memory for the response
//! first. This file reads no blocks from the event log.

use std::fmt;
use std::str::FromStr;

use bowline_runtime::compute;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use utoipa::{IntoParams, ToSchema};

use crate::ChainCode;
use crate::model::{Account, Address, ContractEvent, Height, Receipt, TxId};
use crate::rpc::ChainRpcError;
use crate::service::Chain;
use crate::state::{ChainStateStore, ReceiptPosition, ReceiptQuery, StateError};
use crate::views::{ChainReceiptResponse, LocatedReceipt};

/// The maximum and the default number of receipts per page.
const PAGE_MAX: usize = 1_000;
const PAGE_DEFAULT: usize = 100;

/// A page ends once its receipts reach this size in bytes. A single receipt may be several megabytes.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// Bytes to reserve for a response with receipts. Hex encoding doubles the size of contract data.
pub(crate) const RESPONSE_BYTES: usize = 2 * PAGE_BYTES_MAX;

/// Receipt filters. All specified filters must match.
#[derive(Debug, Clone, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct ReceiptSearchParams {
    /// Only transactions that target this contract or contain one of its events.
    contract: Option<String>,
    /// Only transactions from this account, 64 hex digits.
    #[param(value_type = Option<String>)]
    sender: Option<Account>,
    /// Only transactions with an event of this type. If a contract is given, it must have emitted the event.
    event_type: Option<String>,
    /// The first block.
    from_height: Option<u64>,
    /// The last block.
    to_height: Option<u64>,
    /// The `next` value from the previous page.
    #[param(value_type = Option<String>)]
    cursor: Option<ReceiptCursor>,
    /// Page size, 1 to 1,000. Defaults to 100. A short page is not necessarily the last.
    limit: Option<usize>,
    /// Return the newest blocks first.
    newest_first: bool,
}

/// Selects the events that a search is looking for.
#[derive(Debug)]
pub(crate) struct ContractEventFilter {
    contract: Option<Address>,
    event_type: Option<String>,
}

impl ContractEventFilter {
    pub(crate) fn matches(&self, event: &ContractEvent) -> bool {
        self.contract.as_ref().is_none_or(|contract| *contract == event.contract)
            && self.event_type.as_ref().is_none_or(|event_type| *event_type == event.event_type)
    }
}

/// A receipt's position as text: `12.3` is the fourth receipt of block 12.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReceiptCursor(ReceiptPosition);

impl fmt::Display for ReceiptCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (height, index) = self.0;
        write!(f, "{height}.{index}")
    }
}

impl FromStr for ReceiptCursor {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parsed = text
            .split_once('.')
            .and_then(|(height, index)| Some(Self((height.parse().ok()?, index.parse().ok()?))));
        parsed.ok_or_else(|| "expected a cursor such as 12.3; use `next` from the previous page".to_owned())
    }
}

impl Serialize for ReceiptCursor {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ReceiptCursor {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

/// Receipts with their positions, and the cursor of the next page (`None` on the last page).
#[derive(Debug)]
pub(crate) struct LocatedReceiptPage {
    pub(crate) receipts: Vec<LocatedReceipt>,
    pub(crate) next: Option<ReceiptCursor>,
}

impl ReceiptSearchParams {
    fn address(&self) -> Result<Option<Address>, ChainRpcError> {
        Ok(self.contract.as_ref().map(|contract| contract.parse::<Address>()).transpose()?)
    }

    /// The event filter for these parameters.
    ///
    /// # Errors
    /// The contract address is invalid.
    pub(crate) fn filter(&self) -> Result<ContractEventFilter, ChainRpcError> {
        Ok(ContractEventFilter { contract: self.address()?, event_type: self.event_type.clone() })
    }
}

/// Finds a page of receipts.
///
/// # Errors
/// The parameters are invalid, or the state can't be read.
pub(crate) async fn find(
    chain: &Chain,
    search: ReceiptSearchParams,
) -> Result<LocatedReceiptPage, ChainRpcError> {
    let limit = search.limit.unwrap_or(PAGE_DEFAULT);
    if limit == 0 || limit > PAGE_MAX {
        return Err(ChainRpcError::invalid_params(format!("limit is {limit}: expected 1 to {PAGE_MAX}")));
    }
    let query = ReceiptQuery {
        contract: search.address()?,
        sender: search.sender,
        event_type: search.event_type,
        from: search.from_height,
        to: Some(search.to_height.unwrap_or(Height::MAX).min(chain.handle.ledger().final_height())),
        after: search.cursor.map(|ReceiptCursor(position)| position),
        limit,
        bytes_max: PAGE_BYTES_MAX,
        newest_first: search.newest_first,
    };
    let state = chain.handle.state().clone();
    Ok(compute(move || read(&state, query)).await??)
}

/// Reads a page, with each transaction's sender and contract.
fn read(state: &ChainStateStore, query: ReceiptQuery) -> Result<LocatedReceiptPage, StateError> {
    let found = state.receipts(query)?;
    let locate = |(height, receipt): (Height, Receipt)| {
        let parties = state.sender_and_contract(height, receipt.index);
        LocatedReceipt { height, receipt, sender_and_contract: parties }
    };
    Ok(LocatedReceiptPage {
        receipts: found.receipts.into_iter().map(locate).collect(),
        next: found.next.map(ReceiptCursor),
    })
}

/// A page of receipts.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = ChainReceipts)]
pub(crate) struct ReceiptListResponse {
    /// The receipts, in ascending or descending chain order.
    data: Vec<ChainReceiptResponse>,
    /// `cursor` of the next page; null on the last one.
    next: Option<String>,
}

/// Builds the response with a page of receipts.
///
/// # Errors
/// As for [`find`].
pub(crate) async fn list(
    chain: &Chain,
    params: ReceiptSearchParams,
) -> Result<ReceiptListResponse, ChainRpcError> {
    let page = find(chain, params).await?;
    let data = page.receipts.iter().map(ChainReceiptResponse::from_receipt).collect();
    Ok(ReceiptListResponse { data, next: page.next.map(|next| next.to_string()) })
}

/// Builds the response with one transaction's receipt. `id` must be 64 hex digits.
///
/// # Errors
/// The ID is invalid, or there is no receipt.
pub(crate) async fn get_by_id(chain: &Chain, id: &str) -> Result<ChainReceiptResponse, ChainRpcError> {
    let id = parse_id(id)?;
    let Some(found) = chain.receipt_of(id) else {
        return Err(chain.prefer_state_fault(missing_receipt_error(chain, id, ChainCode::NotFound).await));
    };
    Ok(ChainReceiptResponse::from_receipt(&found))
}

/// Parses a transaction ID.
///
/// # Errors
/// The text is not a valid ID.
pub(crate) fn parse_id(text: &str) -> Result<TxId, ChainRpcError> {
    text.parse().map_err(|problem| {
        ChainRpcError::invalid_params(format!("a transaction ID must have 64 hex digits: {problem}"))
    })
}

/// The error for a transaction without a final receipt. It is `NotFound`, or `dropped_code` if waiting is pointless.
pub(crate) async fn missing_receipt_error(chain: &Chain, id: TxId, dropped_code: ChainCode) -> ChainRpcError {
    if let Some((height, _)) = chain.handle.state().find_transaction(id)
        && height > chain.handle.ledger().final_height()
    {
        let message = format!(
            "the transaction is in block {height}, which is not final: too few followers have it (chain.min_followers)"
        );
        return ChainRpcError::not_found(message)
            .with_detail("reason", "not_final")
            .with_detail("height", height);
    }
    match chain.drop_reason(id).await {
        Ok(Some(dropped)) => ChainRpcError::dropped(dropped_code, dropped),
        Ok(None) => ChainRpcError::not_found(format!(
            "no receipt for {id}: the transaction is not in any block, or its receipt was pruned"
        )),
        Err(error) => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_round_trips_and_rejects_malformed_text() {
        assert_eq!("12.3".parse(), Ok(ReceiptCursor((12, 3))));
        assert_eq!(ReceiptCursor((12, 3)).to_string(), "12.3");
        for text in ["", "12", "12.", ".3", "12.-3", "a.b"] {
            assert!(text.parse::<ReceiptCursor>().is_err(), "{text}");
        }
    }

    #[test]
    fn event_filter_matches_by_contract_and_type() {
        let search_params = |value: serde_json::Value| {
            serde_json::from_value::<ReceiptSearchParams>(value).unwrap().filter().unwrap()
        };
        let event = ContractEvent {
            contract: "acc://a".parse().unwrap(),
            event_type: "moved".to_owned(),
            data: Vec::new(),
        };
        for (value, fits) in [
            (serde_json::json!({}), true),
            (serde_json::json!({ "contract": "ACC://A/", "eventType": "moved" }), true),
            (serde_json::json!({ "contract": "acc://b" }), false),
            (serde_json::json!({ "eventType": "mov" }), false),
        ] {
            assert_eq!(search_params(value.clone()).matches(&event), fits, "{value}");
        }
        assert!(
            serde_json::from_value::<ReceiptSearchParams>(serde_json::json!({ "event_type": "a" })).is_err()
        );
    }
}
