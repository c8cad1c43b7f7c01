//! Paginated lists of blocks, transactions, messages and transfers, newest first, and the finality of a
//! block.
//!
//! A page ends at its item limit, or earlier if it reaches its byte limit or the number of events that one
//! request may scan. It includes the cursor of the next page.

use std::collections::HashMap;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

use super::rest::{SidecarRestError, find_block, is_hex};
use crate::account::account_hash;
use crate::network::{CasperEventReader, FINALITY_SIGNATURE, LIST_MAX, StoredNodeEvent};
use crate::tables::{self, CasperIndexKind, TransactionEndStatus, digest};

/// The default and the maximum number of items per page.
const PAGE_SIZES: (usize, usize) = (20, 100);
/// The amount of node JSON in bytes after which a page ends.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// The maximum number of events that one request scans.
const SCANNED_EVENTS_MAX: usize = 1_000;
/// The largest possible sequence number, used as an upper bound above every event.
const SEQUENCE_NUMBER_MAX: u64 = i64::MAX as u64;

/// A page of results, in the node's standard list format.
#[derive(Serialize, ToSchema)]
#[schema(as = Page)]
pub(super) struct SidecarListPage {
    /// The items, each in the same format as when retrieved individually.
    #[schema(value_type = Vec<Object>)]
    data: Vec<Box<RawValue>>,
    /// The `cursor` of the next page; null at the end of the list.
    next: Option<u64>,
}

/// Collects the items of a page.
struct SidecarPageBuilder {
    limit: usize,
    bytes: usize,
    data: Vec<Box<RawValue>>,
}

impl SidecarPageBuilder {
    fn new(limit: Option<usize>) -> Result<Self, SidecarRestError> {
        match limit.unwrap_or(PAGE_SIZES.0) {
            limit if (1..=PAGE_SIZES.1).contains(&limit) => Ok(Self { limit, bytes: 0, data: Vec::new() }),
            _ => Err(SidecarRestError::Query(format!("limit must be between 1 and {}", PAGE_SIZES.1))),
        }
    }

    fn is_full(&self) -> bool {
        self.data.len() >= self.limit || self.bytes >= PAGE_BYTES_MAX
    }

    fn add(&mut self, item: &impl Serialize) {
        // The item consists of valid JSON texts, so this cannot fail.
        let Ok(item) = serde_json::value::to_raw_value(item) else { return };
        self.bytes += item.get().len();
        self.data.push(item);
    }

    /// Finishes the page. `next` is the cursor of the following one.
    fn finish(self, next: Option<u64>) -> Json<SidecarListPage> {
        Json(SidecarListPage { data: self.data, next })
    }
}

type ListQueryResult<T> = Result<Query<T>, QueryRejection>;

/// Filters for listing blocks.
#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct BlockQuery {
    /// The lowest height.
    from: Option<u64>,
    /// The highest height.
    to: Option<u64>,
    /// Page size, 1 to 100. Defaults to 20.
    limit: Option<usize>,
    /// The `next` value from the previous page.
    cursor: Option<u64>,
}

/// List blocks in descending order of height.
#[utoipa::path(get, tag = "lists", path = "/blocks", params(BlockQuery), responses(
    (status = 200, description = "Blocks in the format of `/block/{id}`", body = SidecarListPage)))]
pub(super) async fn blocks(
    State(network): State<CasperEventReader>,
    query: ListQueryResult<BlockQuery>,
) -> Result<Json<SidecarListPage>, SidecarRestError> {
    let Query(BlockQuery { from, to, limit, cursor }) = query?;
    let mut page = SidecarPageBuilder::new(limit)?;
    let to = to.unwrap_or(SEQUENCE_NUMBER_MAX).min(cursor.unwrap_or(SEQUENCE_NUMBER_MAX));
    let heights = from.unwrap_or(0)..=to;
    let found = tables::blocks(&network.engine(), network.stream.store_id, heights, page.limit + 1).await?;
    for (height, place) in found {
        if page.is_full() {
            return Ok(page.finish(Some(height)));
        }
        let block = network.event_at(place).await?.and_then(|stored| stored.block_response(&network.name));
        block.iter().for_each(|block| page.add(block));
    }
    Ok(page.finish(None))
}

/// Builds one page from the events under several index keys, merged newest first.
async fn build_page(
    network: &CasperEventReader,
    lists: &[(CasperIndexKind, u64)],
    limit: Option<usize>,
    cursor: Option<u64>,
    mut add: impl FnMut(&StoredNodeEvent, &mut SidecarPageBuilder),
) -> Result<Json<SidecarListPage>, SidecarRestError> {
    let mut page = SidecarPageBuilder::new(limit)?;
    let mut sequence_numbers = Vec::new();
    for list in lists {
        let before = cursor.unwrap_or(SEQUENCE_NUMBER_MAX);
        let store_id = network.stream.store_id;
        sequence_numbers
            .extend(tables::newest(&network.engine(), store_id, *list, before, SCANNED_EVENTS_MAX).await?);
    }
    sequence_numbers.sort_unstable_by(|one, other| other.cmp(one));
    // A truncated scan has more events after these, so the page needs a cursor.
    let is_truncated = sequence_numbers.len() >= SCANNED_EVENTS_MAX;
    sequence_numbers.truncate(SCANNED_EVENTS_MAX);
    let are_expired = lists == [(CasperIndexKind::Ending, TransactionEndStatus::Expired as u64)];
    let mut last = None;
    for place in sequence_numbers {
        if page.is_full() {
            return Ok(page.finish(last));
        }
        if let Some(stored) = network.event_at(place).await? {
            // The payloads of all earlier events have been removed too.
            if stored.is_removed {
                return Ok(page.finish(None));
            }
            // A node that is joining the network reports transactions as expired even though other nodes
            // executed them.
            if !are_expired || !network.was_executed(&stored).await? {
                add(&stored, &mut page);
            }
        }
        last = Some(place);
    }
    let next = if is_truncated { last } else { None };
    Ok(page.finish(next))
}

/// Filters for listing transactions.
#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct TransactionQuery {
    /// Only transactions in the block with this hash.
    block: Option<String>,
    /// Filter by the sending account's public key or hash.
    account: Option<String>,
    /// `succeeded`, `failed` or `expired`; the first two if absent.
    #[param(value_type = Option<String>)]
    status: Option<TransactionEndStatus>,
    /// Page size, 1 to 100. Defaults to 20.
    limit: Option<usize>,
    /// The `next` value from the previous page.
    cursor: Option<u64>,
}

/// List finished transactions by block, account and status.
#[utoipa::path(get, tag = "lists", path = "/transactions", params(TransactionQuery), responses(
    (status = 200, description = "Transactions in the format of `/transaction/processed/{type}/{hash}` or `/transaction/expired/{type}/{hash}`", body = SidecarListPage)))]
pub(super) async fn transactions(
    State(network): State<CasperEventReader>,
    query: ListQueryResult<TransactionQuery>,
) -> Result<Json<SidecarListPage>, SidecarRestError> {
    let Query(TransactionQuery { block, account, status, limit, cursor }) = query?;
    let block = block.map(|hash| block_hash(&hash)).transpose()?;
    let account = account.map(|account| account_hash(&account));
    if status == Some(TransactionEndStatus::Expired) && (block.is_some() || account.is_some()) {
        let problem = "nodes report only the hash of an expired transaction; omit block and account";
        return Err(SidecarRestError::Query(problem.to_owned()));
    }
    let lists = match (&block, &account, status) {
        (Some(block), _, _) => vec![(CasperIndexKind::TransactionBlock, digest(block))],
        (None, Some(account), _) => vec![(CasperIndexKind::Sender, digest(account))],
        (None, None, Some(ending)) => vec![(CasperIndexKind::Ending, ending as u64)],
        (None, None, None) => [TransactionEndStatus::Succeeded, TransactionEndStatus::Failed]
            .map(|ending| (CasperIndexKind::Ending, ending as u64))
            .into(),
    };
    build_page(&network, &lists, limit, cursor, |stored, page| {
        let is_wanted = block.as_ref().is_none_or(|block| stored.block_hash.as_ref() == Some(block))
            && account.as_ref().is_none_or(|account| stored.is_from(account))
            && status.is_none_or(|status| {
                status == TransactionEndStatus::Expired
                    || (status == TransactionEndStatus::Failed) == stored.error_message.is_some()
            });
        if is_wanted && let Some(value) = stored.value() {
            page.add(&stored.response_with(&network.name, value));
        }
    })
    .await
}

fn block_hash(text: &str) -> Result<String, SidecarRestError> {
    match is_hex(text, &[64]) {
        true => Ok(text.to_ascii_lowercase()),
        false => Err(SidecarRestError::Query("block must be a hash of 64 hexadecimal digits".to_owned())),
    }
}

/// Filters for listing messages.
#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct MessageQuery {
    /// Only messages with this topic.
    topic: Option<String>,
    /// Only messages from the contract with this `entity_addr`.
    contract: Option<String>,
    /// Number of transactions whose messages are returned per page, 1 to 100. Defaults to 20.
    limit: Option<usize>,
    /// The `next` value from the previous page.
    cursor: Option<u64>,
}

/// A contract message, with the transaction and block that contain it.
#[derive(Serialize)]
struct ListedContractMessage<'m> {
    transaction_hash: &'m Option<Box<RawValue>>,
    block_hash: &'m Option<String>,
    message: Box<RawValue>,
}

/// The members of a message by which it is filtered.
#[derive(Deserialize)]
struct MessageFilterFields {
    entity_addr: String,
    topic_name: String,
}

/// List contract messages by topic and contract.
#[utoipa::path(get, tag = "lists", path = "/messages", params(MessageQuery), responses(
    (status = 200, description = "`{\"transaction_hash\",\"block_hash\",\"message\"}`, each in the node's original format", body = SidecarListPage)))]
pub(super) async fn messages(
    State(network): State<CasperEventReader>,
    query: ListQueryResult<MessageQuery>,
) -> Result<Json<SidecarListPage>, SidecarRestError> {
    let Query(MessageQuery { topic, contract, limit, cursor }) = query?;
    let contract = contract.map(|contract| contract.to_ascii_lowercase());
    let list = match (&contract, &topic) {
        (Some(contract), _) => (CasperIndexKind::Contract, digest(contract)),
        (None, Some(topic)) => (CasperIndexKind::Topic, digest(topic)),
        (None, None) => {
            return Err(SidecarRestError::Query("specify a topic, a contract, or both".to_owned()));
        }
    };
    build_page(&network, &[list], limit, cursor, |stored, page| {
        let transaction_hash = stored.member("transaction_hash");
        for message in stored.items("messages") {
            let Ok(origin) = serde_json::from_str::<MessageFilterFields>(message.get()) else { continue };
            if topic.as_ref().is_none_or(|topic| *topic == origin.topic_name)
                && contract.as_ref().is_none_or(|contract| *contract == origin.entity_addr)
            {
                let block_hash = &stored.block_hash;
                page.add(&ListedContractMessage { transaction_hash: &transaction_hash, block_hash, message });
            }
        }
    })
    .await
}

/// Filters for listing transfers.
#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct TransferQuery {
    /// Filter by the sending account's public key or hash.
    from: Option<String>,
    /// Only transfers received by this account.
    to: Option<String>,
    /// Number of transactions whose transfers are returned per page, 1 to 100. Defaults to 20.
    limit: Option<usize>,
    /// The `next` value from the previous page.
    cursor: Option<u64>,
}

/// A transfer, with the block that contains it.
#[derive(Serialize)]
struct ListedTransfer<'t> {
    block_hash: &'t Option<String>,
    transfer: Box<RawValue>,
}

/// The transfers in an execution result of either version.
#[derive(Deserialize)]
enum TransferExecutionResult {
    Version1(serde::de::IgnoredAny),
    Version2 { transfers: Vec<Box<RawValue>> },
}

#[derive(Deserialize)]
enum TransferRecipient {
    Version1 { to: Option<String> },
    Version2 { to: Option<String> },
}

/// List token transfers by sender and recipient.
#[utoipa::path(get, tag = "lists", path = "/transfers", params(TransferQuery), responses(
    (status = 200, description = "`{\"block_hash\",\"transfer\"}`, with the transfer in the node's original format and amounts in motes", body = SidecarListPage)))]
pub(super) async fn transfers(
    State(network): State<CasperEventReader>,
    query: ListQueryResult<TransferQuery>,
) -> Result<Json<SidecarListPage>, SidecarRestError> {
    let Query(TransferQuery { from, to, limit, cursor }) = query?;
    let from = from.map(|from| account_hash(&from));
    let to = to.map(|to| account_hash(&to));
    let list = match (&from, &to) {
        (_, Some(to)) => (CasperIndexKind::Recipient, digest(to)),
        (Some(from), None) => (CasperIndexKind::Sender, digest(from)),
        (None, None) => (CasperIndexKind::Transfer, 0),
    };
    build_page(&network, &[list], limit, cursor, |stored, page| {
        if from.as_ref().is_some_and(|from| !stored.is_from(from)) {
            return;
        }
        let result = stored.member("execution_result").and_then(|text| serde_json::from_str(text.get()).ok());
        let Some(TransferExecutionResult::Version2 { transfers }) = result else { return };
        for transfer in transfers {
            let moved = serde_json::from_str::<TransferRecipient>(transfer.get()).ok();
            let recipient = moved
                .and_then(|(TransferRecipient::Version1 { to } | TransferRecipient::Version2 { to })| to);
            if to.is_none() || to == recipient {
                page.add(&ListedTransfer { block_hash: &stored.block_hash, transfer });
            }
        }
    })
    .await
}

/// A block's finality.
#[derive(Serialize, ToSchema)]
#[schema(as = Finality)]
pub(super) struct BlockFinalityResponse {
    block_hash: String,
    block_height: Option<u64>,
    era_id: Option<u64>,
    /// The validators that signed it.
    signatures: usize,
    /// The signers' total weight in motes, as a string; null if the event log lacks the block that lists the era's validators.
    signed_weight: Option<String>,
    /// The total weight of the era's validators in motes, as a string.
    total_weight: Option<String>,
    /// Percent of the weight that signed.
    signed_percent: Option<f64>,
    /// Whether more than two thirds of the weight signed, so that the block cannot be replaced.
    is_final: Option<bool>,
}

/// The validators' data in a block's header.
#[derive(Deserialize)]
enum FinalityBlockFields {
    Version1(BlockBeforeV2),
    Version2 { header: FinalityHeaderFields },
}

/// A block from before 2.0, which does not refer to a switch block.
#[derive(Deserialize)]
struct BlockBeforeV2 {}

#[derive(Deserialize)]
struct FinalityHeaderFields {
    last_switch_block_hash: Option<String>,
    era_end: Option<EraEndWeights>,
}

#[derive(Deserialize)]
struct EraEndWeights {
    next_era_validator_weights: Vec<ValidatorWeightEntry>,
}

#[derive(Deserialize)]
struct ValidatorWeightEntry {
    validator: String,
    weight: String,
}

#[derive(Deserialize)]
enum FinalitySigner {
    V1 { public_key: String },
    V2 { public_key: String },
}

/// The weight of the validators that signed a block.
#[utoipa::path(get, tag = "one", path = "/finality/{id}", params(("id" = String, Path, description = "Hash or height")), responses(
    (status = 200, description = "Signatures and their weight", body = BlockFinalityResponse),
    (status = 404, description = "The event log has no such block")))]
pub(super) async fn finality(
    State(network): State<CasperEventReader>,
    Path(id): Path<String>,
) -> Result<Json<BlockFinalityResponse>, SidecarRestError> {
    let block = find_block(&network, &id).await?.ok_or(SidecarRestError::NothingFound)?;
    let block_hash = block.block_hash.clone().ok_or(SidecarRestError::NothingFound)?;
    let signatures = network.events_about("block", &block_hash, FINALITY_SIGNATURE, LIST_MAX).await?;
    let signers = signatures.iter().filter_map(|stored| serde_json::from_str(stored.value()?.get()).ok());
    let signers: Vec<String> = signers
        .map(|(FinalitySigner::V1 { public_key } | FinalitySigner::V2 { public_key })| public_key)
        .collect();
    let weights = match header(&block).and_then(|header| header.last_switch_block_hash) {
        Some(switch_block) => match find_block(&network, &switch_block).await {
            Err(SidecarRestError::Removed) => None,
            found => found?.and_then(|block| weights(&block)),
        },
        None => None,
    };
    let weight = weights.map(|weights| {
        let signed: u128 = signers.iter().filter_map(|signer| weights.get(signer)).sum();
        (signed, weights.values().sum::<u128>())
    });
    let weight = weight.filter(|(_, total)| *total > 0);
    Ok(Json(BlockFinalityResponse {
        block_hash,
        block_height: block.block_height,
        era_id: block.era_id,
        signatures: signers.len(),
        signed_weight: weight.map(|(signed, _)| signed.to_string()),
        total_weight: weight.map(|(_, total)| total.to_string()),
        signed_percent: weight
            .map(|(signed, total)| (signed as f64 / total as f64 * 10_000.0).round() / 100.0),
        is_final: weight.map(|(signed, total)| signed * 3 > total * 2),
    }))
}

fn header(block: &StoredNodeEvent) -> Option<FinalityHeaderFields> {
    match serde_json::from_str(block.member("block")?.get()).ok()? {
        FinalityBlockFields::Version2 { header } => Some(header),
        FinalityBlockFields::Version1(BlockBeforeV2 {}) => None,
    }
}

/// The maximum bit width of one validator's weight, so that thousands of weights can be summed and multiplied
/// within 128 bits.
const WEIGHT_BITS_MAX: u32 = 100;

/// Returns each validator's weight in motes for the era that follows a switch block.
fn weights(switch_block: &StoredNodeEvent) -> Option<HashMap<String, u128>> {
    let validators = header(switch_block)?.era_end?.next_era_validator_weights;
    let weight = |ValidatorWeightEntry { validator, weight }| {
        let weight: u128 = weight.parse().ok()?;
        (weight >> WEIGHT_BITS_MAX == 0).then_some((validator, weight))
    };
    validators.into_iter().map(weight).collect()
}
