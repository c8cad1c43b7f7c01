//! Serves JSON-RPC calls from the event log while no node responds: blocks with their state roots and
//! transfers, and transactions with their results.
//!
//! The nodes' JSON is passed through unchanged. Queries that need the global state cannot be served.

use std::collections::BTreeMap;

use bowline_store::StoreError;
use casper_types::{BlockIdentifier, TransactionHash};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::chain::BlockIdentifierParams;
use super::info::{GetDeployParams, GetTransactionParams};
use super::method::{SidecarRpcMethod, parse_parameters, serialize_with_version};
use crate::event::BLOCK_ADDED;
use crate::network::{ACCEPTED, CasperEventReader, FINALITY_SIGNATURE, LIST_MAX, PROCESSED, StoredNodeEvent};
use crate::tables::{CasperIndexKind, digest};

#[derive(Serialize)]
struct FallbackBlockResult {
    block_with_signatures: FallbackBlockWithSignatures,
}

#[derive(Serialize)]
struct FallbackBlockWithSignatures {
    block: Box<RawValue>,
    proofs: Vec<FallbackBlockProof>,
}

#[derive(Serialize)]
struct FallbackBlockProof {
    public_key: String,
    signature: String,
}

/// A finality signature of either protocol version.
#[derive(Deserialize)]
enum StoredFinalitySignature {
    V1 { public_key: String, signature: String },
    V2 { public_key: String, signature: String },
}

#[derive(Serialize)]
struct FallbackStateRootResult {
    state_root_hash: String,
}

#[derive(Serialize)]
struct FallbackTransfersResult {
    block_hash: String,
    transfers: Vec<Box<RawValue>>,
}

/// Only version 2 is accepted, because a pre-2.0 block and the results of its transactions do not contain the
/// transfers themselves.
#[derive(Deserialize)]
enum StoredV2Block {
    Version2 { body: StoredV2BlockBody },
}

#[derive(Deserialize)]
struct StoredV2BlockBody {
    /// The transactions by lane.
    transactions: BTreeMap<String, Vec<IgnoredAny>>,
}

#[derive(Deserialize)]
enum StoredV2ExecutionResult {
    Version2 { transfers: Vec<Box<RawValue>> },
}

#[derive(Serialize)]
struct FallbackDeployResult {
    deploy: Box<RawValue>,
    execution_info: Option<FallbackExecutionInfo>,
}

#[derive(Serialize)]
struct FallbackTransactionResult {
    transaction: Box<RawValue>,
    execution_info: Option<FallbackExecutionInfo>,
}

#[derive(Serialize)]
struct FallbackExecutionInfo {
    block_hash: String,
    block_height: Option<u64>,
    execution_result: Option<Box<RawValue>>,
}

/// What may be served from stored events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RpcFallbackScope {
    /// No node responds, so even outdated data is useful.
    Anything,
    /// A node's response contains a variant that this version cannot decode. The stored events have the same
    /// data as JSON, but are used only for executed transactions, so that the result is not outdated.
    ExecutedTransactions,
}

/// Builds the method's result from the event log. Returns `None` if the data is missing or the method cannot
/// be served this way.
pub(super) async fn result_from_event_log(
    network: &CasperEventReader,
    method: SidecarRpcMethod,
    params: Option<&RawValue>,
    fallback: RpcFallbackScope,
) -> Result<Option<Vec<u8>>, StoreError> {
    let allows_outdated = fallback == RpcFallbackScope::Anything;
    if !allows_outdated
        && !matches!(method, SidecarRpcMethod::InfoGetDeploy | SidecarRpcMethod::InfoGetTransaction)
    {
        return Ok(None);
    }
    let is_usable = |(_, info): &(StoredNodeEvent, Option<FallbackExecutionInfo>)| {
        allows_outdated || info.as_ref().is_some_and(|info| info.block_height.is_some())
    };
    let json = match method {
        SidecarRpcMethod::ChainGetBlock => {
            let Some(stored) = block(network, params).await? else { return Ok(None) };
            let proofs = proofs(network, &stored).await?;
            let block = stored.member("block");
            block.and_then(|block| {
                serialize_with_version(FallbackBlockResult {
                    block_with_signatures: FallbackBlockWithSignatures { block, proofs },
                })
                .ok()
            })
        }
        SidecarRpcMethod::ChainGetStateRootHash => {
            let root = block(network, params).await?.and_then(|stored| stored.state_root_hash);
            root.and_then(|state_root_hash| {
                serialize_with_version(FallbackStateRootResult { state_root_hash }).ok()
            })
        }
        SidecarRpcMethod::ChainGetBlockTransfers => {
            let Some(stored) = block(network, params).await? else { return Ok(None) };
            transfers(network, &stored).await?.and_then(|found| serialize_with_version(found).ok())
        }
        SidecarRpcMethod::InfoGetDeploy => {
            let Ok(GetDeployParams { deploy_hash, .. }) = parse_parameters(params) else { return Ok(None) };
            let found = transaction(network, TransactionHash::Deploy(deploy_hash)).await?;
            found.filter(is_usable).and_then(|(accepted, execution_info)| {
                serialize_with_version(FallbackDeployResult {
                    deploy: accepted.member("Deploy")?,
                    execution_info,
                })
                .ok()
            })
        }
        SidecarRpcMethod::InfoGetTransaction => {
            let Ok(GetTransactionParams { transaction_hash, .. }) = parse_parameters(params) else {
                return Ok(None);
            };
            let found = transaction(network, transaction_hash).await?;
            found.filter(is_usable).and_then(|(accepted, execution_info)| {
                serialize_with_version(FallbackTransactionResult {
                    transaction: accepted.value()?,
                    execution_info,
                })
                .ok()
            })
        }
        _ => None,
    };
    Ok(json)
}

async fn block(
    network: &CasperEventReader,
    params: Option<&RawValue>,
) -> Result<Option<StoredNodeEvent>, StoreError> {
    let Ok(BlockIdentifierParams { block_identifier }) = parse_parameters(params) else { return Ok(None) };
    let found = match block_identifier {
        Some(BlockIdentifier::Hash(hash)) => {
            network.events_about("block", &hash.to_hex_string(), BLOCK_ADDED, 1).await?
        }
        Some(BlockIdentifier::Height(height)) => {
            network.indexed_events(CasperIndexKind::Block, Some(height)).await?
        }
        None => network.indexed_events(CasperIndexKind::Block, None).await?,
    };
    Ok(found.into_iter().next())
}

/// Returns a block's transfers, or `None` if the event log does not have all of its transactions.
async fn transfers(
    network: &CasperEventReader,
    block: &StoredNodeEvent,
) -> Result<Option<FallbackTransfersResult>, StoreError> {
    let (Some(block_hash), Some(text)) = (block.block_hash.clone(), block.member("block")) else {
        return Ok(None);
    };
    let Ok(StoredV2Block::Version2 { body }) = serde_json::from_str(text.get()) else { return Ok(None) };
    let count: usize = body.transactions.values().map(Vec::len).sum();
    let mut executed =
        network.indexed_events(CasperIndexKind::TransactionBlock, Some(digest(&block_hash))).await?;
    executed.retain(|stored| stored.block_hash.as_ref() == Some(&block_hash));
    if executed.len() != count {
        return Ok(None);
    }
    let moved = |stored: &StoredNodeEvent| {
        let result = stored.member("execution_result")?;
        let StoredV2ExecutionResult::Version2 { transfers } = serde_json::from_str(result.get()).ok()?;
        Some(transfers)
    };
    let transfers: Option<Vec<Vec<Box<RawValue>>>> = executed.iter().map(moved).collect();
    let transfers = transfers.map(|transfers| transfers.into_iter().flatten().collect());
    Ok(transfers.map(|transfers| FallbackTransfersResult { block_hash, transfers }))
}

async fn proofs(
    network: &CasperEventReader,
    block: &StoredNodeEvent,
) -> Result<Vec<FallbackBlockProof>, StoreError> {
    let hash = block.block_hash.as_deref().unwrap_or_default();
    let signatures = network.events_about("block", hash, FINALITY_SIGNATURE, LIST_MAX).await?;
    let proof = |stored: &StoredNodeEvent| match serde_json::from_str(stored.value()?.get()).ok()? {
        StoredFinalitySignature::V1 { public_key, signature }
        | StoredFinalitySignature::V2 { public_key, signature } => {
            Some(FallbackBlockProof { public_key, signature })
        }
    };
    Ok(signatures.iter().filter_map(proof).collect())
}

/// A transaction, and its outcome if it was executed.
async fn transaction(
    network: &CasperEventReader,
    hash: TransactionHash,
) -> Result<Option<(StoredNodeEvent, Option<FallbackExecutionInfo>)>, StoreError> {
    let kind = match hash {
        TransactionHash::Deploy(_) => "deploy",
        TransactionHash::V1(_) => "version1",
    };
    let name = (kind.to_owned(), hash.to_hex_string());
    let Some(accepted) = network.transaction_event(&name, ACCEPTED).await? else { return Ok(None) };
    let Some(processed) = network.transaction_event(&name, PROCESSED).await? else {
        return Ok(Some((accepted, None)));
    };
    let Some(block_hash) = processed.block_hash.clone() else { return Ok(Some((accepted, None))) };
    let block = network.events_about("block", &block_hash, BLOCK_ADDED, 1).await?.pop();
    let execution_info = FallbackExecutionInfo {
        block_hash,
        block_height: block.and_then(|block| block.block_height),
        execution_result: processed.member("execution_result"),
    };
    Ok(Some((accepted, Some(execution_info))))
}
