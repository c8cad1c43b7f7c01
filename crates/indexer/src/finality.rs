//! Asks a chain whether an indexed event's block is final.
//!
//! The block's hash is compared too, because the indexer may not have seen a reorg yet.

use bowline_causation::calls::EvmFinality;
use bowline_evm::{EvmRpcClient, EvmRpcError};
use bowline_runtime::async_trait;
use bowline_store::StoredEvent;
use serde::Deserialize;

use crate::IndexerHandle;

#[derive(Deserialize)]
struct EventBlockFields {
    chain_id: u64,
    block_number: u64,
    block_hash: String,
}

#[async_trait]
impl EvmFinality for IndexerHandle {
    async fn unfinalized_reason(&self, event: &StoredEvent) -> Option<String> {
        let position: EventBlockFields = serde_json::from_str(event.envelope.payload.text()).ok()?;
        let EventBlockFields { chain_id, block_number, .. } = position;
        let Some(chain) = self.0.iter().find(|chain| chain.status().chain_id == chain_id) else {
            return Some(format!("this worker does not have chain {chain_id} in `indexer.chains`"));
        };
        match Box::pin(is_final(&chain.rpc, &position)).await {
            Ok(true) => None,
            Ok(false) => {
                Some(format!("waiting for block {block_number} of chain {chain_id} to become final"))
            }
            Err(_) => Some(format!("chain {chain_id} does not report whether block {block_number} is final")),
        }
    }
}

async fn is_final(rpc: &EvmRpcClient, position: &EventBlockFields) -> Result<bool, EvmRpcError> {
    let is_reached = match rpc.finalized_block().await {
        Ok(last) => last.is_some_and(|last| last.number() >= position.block_number),
        // "Invalid params": the chain does not know the tag `finalized`.
        Err(EvmRpcError::Refused { code: -32_602, .. }) => true,
        Err(error) => return Err(error),
    };
    Ok(is_reached
        && rpc
            .block(position.block_number)
            .await?
            .is_some_and(|block| block.hash().to_string() == position.block_hash))
}
