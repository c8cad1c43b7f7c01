//! Operators' routes: promote the node, write and list snapshots, and retry the bridge's dead letters.
//!
//! Each needs the rights over the whole node. Everything that can go wrong leaves the chain as it was, and says so.

use axum::Json;
use axum::extract::State;
use bowline_http::{AnswerRoom, ApiError, List, NoMembers, Params, Principal, RawBody, limit, parse_json};
use bowline_runtime::compute;
use bowline_types::Code;
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::{IntoParams, ToSchema};

use super::ChainRoutes;
use crate::bridge::RowId;
use crate::promotion::{Promotion, PromotionError};
use crate::rpc::Refusal;
use crate::state::{Manifest, SnapshotError};

/// Bytes of a refused write on a page.
const LETTER_BYTES: usize = 2 << 10;

/// How to take over.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(as = PromotionRequest)]
pub(super) struct Wish {
    /// Whether to take over also if the present sequencer does not yield: blocks that only it has are abandoned.
    force: bool,
}

/// Make this node the sequencer. It begins behind the last block of the present one, which yields.
#[utoipa::path(post, path = "/api/v1/chain/promote", operation_id = "promote_chain_node", tag = "chain", request_body = Wish, responses(
    (status = 200, description = "The node makes the blocks from now on", body = Promotion),
    (status = 409, description = "`ALREADY_EXISTS`: the node makes the blocks already"),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process runs no chain"),
    (status = 503, description = "Nothing has changed: the node is behind, not listed, or the present sequencer does not yield")))]
pub(super) async fn promote(
    State(state): State<ChainRoutes>,
    principal: Principal,
    RawBody(body): RawBody,
) -> Result<Json<Promotion>, ApiError> {
    principal.require_everything()?;
    let chain = state.chain()?;
    let Wish { force } = parse_json(&body)?;
    let handle = chain.handle.clone();
    // It goes on if the client does not wait: the present sequencer may have yielded.
    let promoted = tokio::spawn(async move { Box::pin(handle.promote(force)).await });
    promoted.await.map_err(Refusal::from)?.map(Json).map_err(refused)
}

fn refused(error: PromotionError) -> ApiError {
    let code = match error {
        PromotionError::IsSequencer => Code::AlreadyExists,
        _ => Code::ServiceUnavailable,
    };
    let refusal = ApiError::new(code, error.to_string());
    match error {
        PromotionError::IsSequencer => {
            let fix = "promote a follower, if another node shall make them; `bowline chain status` says what a node does";
            refusal.without_retry_after().with_details(json!({ "fix": fix }))
        }
        PromotionError::NotListed(_) => {
            let fix = "set chain.sequencers on every node, restart them, and promote again";
            refusal.without_retry_after().with_details(json!({ "fix": fix }))
        }
        PromotionError::Forked { .. } | PromotionError::NotYielded(_) => {
            let fix = "`bowline chain promote --force`, if the other node's blocks may be lost";
            refusal.without_retry_after().with_details(json!({ "fix": fix }))
        }
        PromotionError::Behind(_) | PromotionError::NotCaughtUp(_) | PromotionError::Ledger(_) => refusal,
        _ => refusal.without_retry_after(),
    }
}

/// A copy of the chain's state.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = ChainSnapshot)]
pub(super) struct Snapshot {
    /// The block after which the state was this.
    height: u64,
    /// The hash of that block's header.
    block_hash: String,
    /// The root of the state.
    state_root: String,
    /// The key that signed the header.
    sequencer: String,
    /// Entries of the state.
    entries: u64,
    /// Bytes of the copy.
    bytes: u64,
}

impl Snapshot {
    fn of(manifest: &Manifest) -> Self {
        let header = &manifest.header.header;
        Self {
            height: manifest.height,
            block_hash: header.hash().to_string(),
            state_root: header.state_root.to_string(),
            sequencer: header.sequencer.to_string(),
            entries: manifest.entries,
            bytes: manifest.chunks.iter().map(|chunk| chunk.bytes).sum(),
        }
    }
}

/// The copies of the chain's state that this node has, the oldest first.
#[utoipa::path(get, path = "/api/v1/chain/snapshots", operation_id = "chain_snapshots", tag = "chain", responses(
    (status = 200, description = "The copies", body = List<Snapshot>),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process runs no chain")))]
pub(super) async fn snapshots(
    State(state): State<ChainRoutes>,
    principal: Principal,
) -> Result<Json<List<Snapshot>>, ApiError> {
    principal.require_everything()?;
    let snapshots = state.chain()?.handle.ledger().snapshots.clone();
    let read = move || -> Result<Vec<Snapshot>, SnapshotError> {
        let heights = snapshots.list()?;
        let manifests = heights.into_iter().map(|height| snapshots.manifest(height));
        // A snapshot may have been pruned since it was listed.
        let present = manifests.filter(|manifest| !matches!(manifest, Err(SnapshotError::Missing(_))));
        present.map(|manifest| Ok(Snapshot::of(&manifest?))).collect()
    };
    let data = compute(read).await.map_err(Refusal::from)?.map_err(|error| {
        tracing::warn!(component = "chain", %error, "Snapshots can't be listed");
        ApiError::new(Code::ServiceUnavailable, "the snapshots can't be read now; the node's log says why")
    })?;
    Ok(Json(List { data }))
}

/// Write a copy of the chain's state now, as of its last block. Blocks go on meanwhile, and old copies are removed.
#[utoipa::path(post, path = "/api/v1/chain/snapshots", operation_id = "write_chain_snapshot", tag = "chain", request_body = ref("#/components/schemas/NoMembers"), responses(
    (status = 200, description = "The copy", body = Snapshot),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process runs no chain"),
    (status = 503, description = "One is being written, or the disk has no room")))]
pub(super) async fn write_snapshot(
    State(state): State<ChainRoutes>,
    principal: Principal,
    RawBody(body): RawBody,
) -> Result<Json<Snapshot>, ApiError> {
    principal.require_everything()?;
    let unavailable = |problem: String| ApiError::new(Code::ServiceUnavailable, problem);
    let chain = state.chain()?;
    NoMembers::parse(&body)?;
    let begun = chain.handle.ledger().write_snapshot();
    let written = begun.ok_or_else(|| unavailable("a snapshot is being written: ask again".to_owned()))?;
    let manifest = written.await.map_err(Refusal::from)?.map_err(unavailable)?;
    Ok(Json(Snapshot::of(&manifest)))
}

/// Which refused writes.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct LettersQuery {
    /// `next` of the page before.
    cursor: Option<String>,
    /// Writes on the page: 20 if absent, 1 to 100.
    limit: Option<usize>,
}

/// A write that the outside ledger refused for good.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = OutsideLetter)]
pub(super) struct Letter {
    /// Its name, by which it is sent again.
    id: String,
    /// The account that it would have changed.
    account: String,
    /// What the ledger said.
    problem: String,
}

/// Writes that the outside ledger refused for good.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = OutsideLetters)]
pub(super) struct Letters {
    /// The writes, in the order of their blocks.
    data: Vec<Letter>,
    /// `cursor` of the next page; null on the last one.
    next: Option<String>,
}

/// What the outside ledger refused for good.
#[utoipa::path(get, path = "/api/v1/chain/bridge/letters", operation_id = "outside_letters", tag = "chain", params(LettersQuery), responses(
    (status = 200, description = "The page; empty if the bridge is off", body = Letters),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process runs no chain")))]
pub(super) async fn letters(
    State(state): State<ChainRoutes>,
    principal: Principal,
    room: AnswerRoom,
    Params(query): Params<LettersQuery>,
) -> Result<Json<Letters>, ApiError> {
    principal.require_everything()?;
    let chain = state.chain()?;
    let after = query.cursor.as_deref().map(|cursor| row("cursor", cursor)).transpose()?;
    let limit = limit(query.limit)?;
    room.reserve(limit * LETTER_BYTES).await?;
    let found = chain.bridge.letters(after, limit).await.map_err(Refusal::from)?;
    let next = found.last().filter(|_| found.len() == limit).map(|letter| letter.id.to_string());
    let letter = |letter: crate::bridge::Letter| Letter {
        id: letter.id.to_string(),
        account: letter.account,
        problem: letter.problem,
    };
    Ok(Json(Letters { data: found.into_iter().map(letter).collect(), next }))
}

fn row(field: &str, text: &str) -> Result<RowId, ApiError> {
    text.parse().map_err(|problem| ApiError::field(field, problem))
}

/// A refused write.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = OutsideRetryRequest)]
pub(super) struct RetryRequest {
    /// Its name.
    id: String,
}

/// Whether a refused write is sent again.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = OutsideRetry)]
pub(super) struct Retry {
    /// `false` if there is no such write any more.
    is_sent_again: bool,
}

/// Send a write again that the outside ledger refused. Later writes to the same account may be done already.
#[utoipa::path(post, path = "/api/v1/chain/bridge/retry", operation_id = "retry_outside_letter", tag = "chain", request_body = RetryRequest, responses(
    (status = 200, description = "Whether it is sent again", body = Retry),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process runs no chain")))]
pub(super) async fn retry(
    State(state): State<ChainRoutes>,
    principal: Principal,
    RawBody(body): RawBody,
) -> Result<Json<Retry>, ApiError> {
    principal.require_everything()?;
    let chain = state.chain()?;
    let RetryRequest { id } = parse_json(&body)?;
    let id = row("id", &id)?;
    if chain.config.bridge.enable_bridge && !chain.makes_blocks() {
        let fix = "retry it on the active sequencer; if only this node lists the dead letter, make this node active first";
        let error = ApiError::new(Code::ServiceUnavailable, "the bridge runs only on the active sequencer");
        return Err(error.without_retry_after().with_details(json!({ "fix": fix })));
    }
    let is_sent_again = chain.bridge.retry(id).await.map_err(Refusal::from)?;
    Ok(Json(Retry { is_sent_again }))
}
