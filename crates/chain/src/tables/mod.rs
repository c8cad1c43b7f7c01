//! The chain's tables in the node's database: what must survive the loss of a process or of its folder.
//!
//! Blocks are events and have no table. A program that embeds [`crate::ChainNode`] without [`MIGRATIONS`] has no [`Tables`]; it
//! cannot share its pool, forward abandoned blocks or use `chain.min_followers`.

pub(crate) mod bridge;
pub(crate) mod pending;
mod postgres;
mod sqlite;

use bowline_runtime::OpaqueArc;
use bowline_store::{Engine, StoreError, SubsystemMigrations, migrations, reading, writing};

use crate::pool::Dropped;
use crate::{ChainId, Height, LinePlace, TxId};

/// The chain's part of the database schema.
pub const MIGRATIONS: SubsystemMigrations = SubsystemMigrations {
    subsystem: "chain",
    migrations: migrations![76 "0076_chain_failover_min_75", 87 "0087_chain_bridge_min_75"],
};

/// The number of dropped transactions whose reason is kept.
pub(crate) const DROPPED_MAX: u32 = 100_000;

/// The rows of one chain.
#[derive(Debug)]
pub(crate) struct Tables {
    engine: OpaqueArc<Engine>,
    chain: ChainId,
}

/// A block that the chain has left. Its events remain in the log.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AbandonedBlock {
    pub(crate) height: Height,
    pub(crate) place: LinePlace,
}

impl Tables {
    /// `None` if the database does not have [`MIGRATIONS`].
    pub(crate) async fn open(engine: Engine, chain: ChainId) -> Result<Option<Self>, StoreError> {
        let exist = reading!(&engine, exist())?;
        Ok(exist.then_some(Self { engine: OpaqueArc::new(engine), chain }))
    }

    /// `None` on SQLite, which only one process uses.
    pub(crate) fn pending(&self) -> Option<pending::PendingTable> {
        match &*self.engine {
            Engine::Sqlite(_) => None,
            Engine::Postgres(store) => Some(pending::PendingTable::new(store.clone(), self.chain.clone())),
        }
    }

    /// `None` on SQLite, where the bridge's file is the only copy.
    pub(crate) fn bridge(&self) -> Option<bridge::BridgeTables> {
        match &*self.engine {
            Engine::Sqlite(_) => None,
            Engine::Postgres(store) => Some(bridge::BridgeTables::new(store.clone(), self.chain.clone())),
        }
    }

    /// Also removes the transactions from the shared pool.
    pub(crate) async fn record_dropped(&self, dropped: Vec<(TxId, Dropped)>) -> Result<(), StoreError> {
        let chain = self.chain.clone();
        writing!(self.engine, record_dropped(chain.as_str(), &dropped))
    }

    pub(crate) async fn dropped(&self, id: TxId) -> Result<Option<Dropped>, StoreError> {
        let chain = self.chain.clone();
        reading!(&*self.engine, dropped(chain.as_str(), id))
    }

    pub(crate) async fn record_abandoned(&self, blocks: Vec<AbandonedBlock>) -> Result<(), StoreError> {
        let chain = self.chain.clone();
        writing!(self.engine, record_abandoned(chain.as_str(), &blocks))
    }

    /// In the order in which they were written.
    pub(crate) async fn abandoned(&self) -> Result<Vec<AbandonedBlock>, StoreError> {
        let chain = self.chain.clone();
        reading!(&*self.engine, abandoned(chain.as_str()))
    }

    pub(crate) async fn delete_abandoned(&self, block: AbandonedBlock) -> Result<(), StoreError> {
        let chain = self.chain.clone();
        writing!(self.engine, delete_abandoned(chain.as_str(), block))
    }

    pub(crate) async fn final_height(&self) -> Result<Height, StoreError> {
        let chain = self.chain.clone();
        reading!(&*self.engine, final_height(chain.as_str()))
    }

    pub(crate) async fn raise_final_height(&self, height: Height) -> Result<(), StoreError> {
        let chain = self.chain.clone();
        writing!(self.engine, raise_final_height(chain.as_str(), height))
    }

    pub(crate) async fn lower_final_height(&self, height: Height) -> Result<(), StoreError> {
        let chain = self.chain.clone();
        writing!(self.engine, lower_final_height(chain.as_str(), height))
    }
}
