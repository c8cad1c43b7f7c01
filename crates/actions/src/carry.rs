//! Preserves the restrictions of named actions, and the evidence of their calls, across a restore.
//!
//! An action keeps only the callers that are permitted both in the backup and just before the restore. An
//! action that was redefined since the backup keeps no callers, because the lost change may have added an
//! approval requirement.

use bowline_runtime::async_trait;
use bowline_store::StoreError;
use bowline_store::continuity::{CarryOverTable, ContinuityEntry};
use bowline_subsystem::CarryOverHandler;
use bowline_workflow::call::Change;
use serde_json::json;

use crate::definition::NamedActionDefinition;
use crate::responses::ActionSettings;
use crate::service::NamedActionService;
use crate::tables::access::{ActionAccessRecord, CARRIED_TABLES, GrantedActionAccess};
use crate::tables::{actions, documents, lost_calls};

const TABLES: &[CarryOverTable] = &[CARRIED_TABLES[0], lost_calls::CALLS, lost_calls::EVIDENCE];

#[async_trait]
impl CarryOverHandler for NamedActionService {
    fn tables(&self) -> &'static [CarryOverTable] {
        TABLES
    }

    async fn apply(&self, kind: &str, entry: &ContinuityEntry) -> Result<(), StoreError> {
        self.apply_page(kind, std::slice::from_ref(entry)).await
    }

    async fn apply_page(&self, kind: &str, entries: &[ContinuityEntry]) -> Result<(), StoreError> {
        if [lost_calls::CALLS.kind, lost_calls::EVIDENCE.kind].contains(&kind) {
            let evidence = entries.iter().map(ContinuityEntry::parse).collect::<Result<_, _>>()?;
            return lost_calls::add(&self.engine, evidence).await.map(drop);
        }
        for entry in entries {
            self.reapply_restrictions(entry).await?;
        }
        Ok(())
    }

    async fn recover(&self) -> Result<(), StoreError> {
        self.publish_evidence().await
    }
}

impl NamedActionService {
    async fn reapply_restrictions(&self, entry: &ContinuityEntry) -> Result<(), StoreError> {
        let record = entry.parse::<ActionAccessRecord>()?;
        let engine = &self.engine;
        if !record.is_lost(engine).await? {
            return Ok(());
        }
        match &record.access {
            GrantedActionAccess::InlineContractCalls(true) => Ok(()),
            GrantedActionAccess::InlineContractCalls(false) => {
                let settings = json!(ActionSettings { inline_contract_calls: false });
                documents::set(engine, record.tenant_id, documents::SETTINGS, "", Some(settings))
                    .await
                    .map(drop)
            }
            GrantedActionAccess::Deleted => actions::delete_with_access(engine, record).await.map(drop),
            GrantedActionAccess::Defined { hash, callers } => {
                let Some(mut action) = actions::get(engine, record.tenant_id, &record.name).await? else {
                    return Ok(());
                };
                if action.hash == *hash {
                    action.definition.callers = common_callers(&action.definition, callers);
                } else {
                    action.definition.callers.clear();
                    tracing::warn!(
                        component = "actions", tenant_id = %record.tenant_id, action = record.name,
                        "A restore undid a change of this action; it has no callers until it is applied again"
                    );
                }
                // The next call appends a separate definition event for this change.
                if let Some(change) = &mut action.change {
                    *change = Change { by: "a restore".to_owned(), at: self.now() };
                }
                actions::put_with_access(engine, &action, record).await.map(drop)
            }
        }
    }
}

/// The intersection of two caller lists. Either list can have a wildcard that covers entries of the other.
fn common_callers(restored: &NamedActionDefinition, callers: &[String]) -> Vec<String> {
    let later = NamedActionDefinition { callers: callers.to_vec(), ..restored.clone() };
    let mut common = Vec::new();
    for caller in callers.iter().chain(&restored.callers) {
        if [restored, &later].iter().all(|one| one.callers.contains(caller) || one.permits(caller))
            && !common.contains(caller)
        {
            common.push(caller.clone());
        }
    }
    common
}
