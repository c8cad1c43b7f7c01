//! Tells delivery workers which blocks are final. It reads the database, so it also works without the chain role.

use std::sync::Arc;

use bowline_causation::{AutomationRegistry, ContractChainFinality};
use bowline_runtime::async_trait;
use bowline_store::{EventLogStore, StoreError};

use crate::tables::ChainTables;
use crate::{ChainId, Config};

#[derive(Debug)]
struct DatabaseFinalityReader {
    store: Arc<dyn EventLogStore>,
    chain: ChainId,
}

/// Makes deliveries wait for `chain.min_followers`.
pub(crate) fn register(config: &Config, automation: &AutomationRegistry) {
    if config.required_followers() > 0
        && let Some(chain) = config.id.clone()
    {
        let store = Arc::clone(&automation.journal().line().store);
        automation
            .ports()
            .provide::<dyn ContractChainFinality>(Arc::new(DatabaseFinalityReader { store, chain }));
    }
}

#[async_trait]
impl ContractChainFinality for DatabaseFinalityReader {
    async fn final_height(&self) -> Result<u64, StoreError> {
        match ChainTables::open(self.store.engine(), self.chain.clone()).await? {
            Some(tables) => tables.final_height().await,
            None => Ok(0),
        }
    }
}
