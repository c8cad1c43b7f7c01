//! Finds the triggers and endpoints that reach a protected destination without an administrator's consent.
//!
//! `bowline apply` checks the destination of one action, and the doctor checks those of all actions. The
//! doctor has no secrets key, so it compares masked settings. In that comparison, a program with masked
//! arguments matches every command line of that program.

use std::collections::{BTreeMap, HashMap, HashSet};

use bowline_deliveries::tables::ActionRecord;
use bowline_deliveries::{
    ActionAuthor, ActionDestination, ApprovalRequiredAction, DeliveryService, DestinationSenderLookup,
    ProtectedDestinations, ReadApprovalRequiredActionsFn, UnauthorizedDestinationSender, masked_destination,
};
use bowline_runtime::async_trait;
use bowline_store::{Diagnostics, Engine, StoreError};
use bowline_types::TenantId;
use uuid::Uuid;

use crate::endpoint_ref::endpoint_of;
use crate::tables::authors::{self, AuthoredAction};

/// Exposes triggers and endpoints as users of destinations.
#[derive(Debug)]
pub(crate) struct TriggerDestinations {
    pub(crate) engine: Engine,
    pub(crate) deliveries: DeliveryService,
}

#[async_trait]
impl DestinationSenderLookup for TriggerDestinations {
    async fn unadopted_owners(
        &self,
        action: ApprovalRequiredAction,
    ) -> Result<Vec<UnauthorizedDestinationSender>, StoreError> {
        let tenant_id = action.tenant_id;
        let protected = self.deliveries.protected_by(vec![action]);
        if protected.is_empty() {
            return Ok(Vec::new());
        }
        let actions = authors::actions(&self.engine, tenant_id).await?;
        let destination_of = |action: &ActionRecord| self.deliveries.destination_of(tenant_id, action);
        Ok(find_unadopted(&protected, &actions, destination_of).await)
    }
}

/// The unadopted triggers and endpoints of all organizations.
pub(crate) async fn inspect(
    inspector: &dyn Diagnostics,
    protecting_actions: ReadApprovalRequiredActionsFn,
) -> Result<Vec<UnauthorizedDestinationSender>, StoreError> {
    let mut organizations: BTreeMap<Uuid, ProtectedDestinations> = BTreeMap::new();
    for ApprovalRequiredAction { tenant_id, name, record } in protecting_actions(inspector).await? {
        let protected = organizations.entry(tenant_id.uuid()).or_default();
        match record.as_ref().map(masked_destination) {
            Some(Some(destination)) => protected.add(name, destination),
            Some(None) => {}
            None => protected.add_unreadable(name),
        }
    }
    let mut found = Vec::new();
    for (tenant_id, protected) in organizations {
        if !protected.is_empty() {
            let actions = authors::inspect_actions(inspector, TenantId::new(tenant_id)).await?;
            found.extend(find_unadopted(&protected, &actions, masked_destination).await);
        }
    }
    Ok(found)
}

async fn find_unadopted(
    protected: &ProtectedDestinations,
    actions: &[AuthoredAction],
    destination_of: impl Fn(&ActionRecord) -> Option<ActionDestination>,
) -> Vec<UnauthorizedDestinationSender> {
    // Each name is resolved once, however many triggers use it.
    let mut verdicts: HashMap<ActionDestination, bool> = HashMap::new();
    let mut reaching = HashSet::new();
    for authored in actions {
        let Some(destination) = destination_of(&authored.action) else { continue };
        let is_protected = match verdicts.get(&destination).copied() {
            Some(is_protected) => is_protected,
            None => protected.check(&destination).await.is_err(),
        };
        verdicts.insert(destination, is_protected);
        if is_protected {
            reaching.insert(authored.trigger_id);
        }
    }
    let mut found = Vec::new();
    for authored in actions {
        let sender = endpoint_of(&authored.action).unwrap_or(authored.trigger_id);
        if authored.author != ActionAuthor::Administrator && reaching.contains(&sender) {
            found.push(UnauthorizedDestinationSender {
                kind: if authored.is_endpoint { "endpoint" } else { "trigger" },
                id: authored.trigger_id,
                name: authored.name.clone(),
                is_blocked: authored.author == ActionAuthor::Writer,
            });
        }
    }
    // The actions of one trigger are adjacent.
    found.dedup();
    found
}
