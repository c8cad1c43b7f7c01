//! An event log follower that writes one row per event, so that lost and duplicated effects can be detected.
//!
//! It represents all projections, because they share the code that advances cursors.

use std::sync::Arc;
use std::time::Duration;

use bowline_projection::{
    Projection, ProjectionEffects, ProjectionError, ProjectionKind, Projector, ProjectorSettings, effects,
};
use bowline_runtime::async_trait;
use bowline_store::tables::sqlite::StatementError;
use bowline_store::{Migration, StoreError, StoredEvent, TxConnection};
use bowline_subsystem::{BuiltSubsystem, Subsystem, SubsystemDependencies, SubsystemError};
use bowline_types::StreamId;

/// The follower's name.
pub(crate) const NAME: &str = "simulation";

/// The table has no unique key, so that a duplicated effect is detected instead of rejected.
const TABLE: &str = "CREATE TABLE simulation_effects (
    tenant_id BLOB NOT NULL, store_id BLOB NOT NULL, sequence_number INTEGER NOT NULL, event_id BLOB NOT NULL) STRICT";

/// The follower's tables. The simulation uses only SQLite.
const MIGRATIONS: &[Migration] =
    &[Migration { version: 9_001, name: "9001_simulation", sqlite: TABLE, postgres: "" }];

const SETTINGS: ProjectorSettings =
    ProjectorSettings { poll: Duration::from_millis(500), lease_ttl: Duration::from_secs(3) };

/// The follower as a node component, added to the node's standard components.
#[derive(Debug)]
pub(crate) struct FollowerSubsystem;

#[async_trait]
impl Subsystem for FollowerSubsystem {
    fn name(&self) -> &'static str {
        NAME
    }

    fn migrations(&self) -> &'static [Migration] {
        MIGRATIONS
    }

    async fn build(
        &self,
        dependencies: &SubsystemDependencies<'_>,
    ) -> Result<BuiltSubsystem, SubsystemError> {
        let line = &dependencies.line;
        let projector =
            Projector::new(RowPerEventFollower, Arc::clone(&line.store), Arc::clone(&line.clock), SETTINGS);
        Ok(BuiltSubsystem {
            start: Box::new(move |tasks| {
                let run = projector.run(tasks.followers.shutdown().clone());
                tasks.followers.spawn(NAME, async {
                    run.await;
                    Ok::<_, SubsystemError>(())
                });
            }),
            ..BuiltSubsystem::default()
        })
    }
}

#[derive(Debug, Clone, Copy)]
struct RowPerEventFollower;

#[async_trait]
impl Projection for RowPerEventFollower {
    fn name(&self) -> &'static str {
        NAME
    }

    fn kind(&self) -> ProjectionKind {
        ProjectionKind::Original
    }

    async fn project(
        &mut self,
        stream: StreamId,
        events: &[StoredEvent],
    ) -> Result<ProjectionEffects, ProjectionError> {
        let rows: Vec<_> =
            events.iter().map(|event| (event.receipt.sequence_number, event.receipt.event_id)).collect();
        Ok(effects(move |tx| {
            Box::pin(async move {
                let TxConnection::Sqlite(connection) = tx.connection() else {
                    return Err(StatementError::Store(StoreError::Internal(
                        "the store is embedded".to_owned(),
                    )));
                };
                let mut insert =
                    connection.prepare_cached("INSERT INTO simulation_effects VALUES (?1, ?2, ?3, ?4)")?;
                for (number, event_id) in rows {
                    insert.execute((
                        stream.tenant_id.as_bytes(),
                        stream.store_id.as_bytes(),
                        i64::try_from(number).unwrap_or(i64::MAX),
                        event_id.as_bytes(),
                    ))?;
                }
                Ok(())
            })
        }))
    }
}
