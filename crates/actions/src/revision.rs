//! Turns a submitted definition into the next stored one, and decides whether its unsent calls survive.
//!
//! They survive only if their destination and content cannot change. The hash of a definition omits its
//! secrets, so a change that would leave the hash the same gets a new hash derived from the previous one.

use bowline_causation::calls::{CallError, CallWorkflow};
use bowline_deliveries::{ActionConfigChange, MASK, SubmittedActionSettings, conceal_config};
use bowline_schemas::InputSchema;
use bowline_store::StoreError;
use bowline_types::TenantId;
use bowline_workflow::call::{ActionDefinition, Change};
use serde_json::json;
use uuid::Uuid;

use crate::approval_rule;
use crate::definition::NamedActionDefinition;
use crate::service::NamedActionService;
use crate::tables::actions::{self, StoredAction, action_id};

/// A valid definition with encrypted secrets, as an administrator sees it.
pub(crate) struct DefinitionRevision {
    pub(crate) action: StoredAction,
    /// Whether it differs from the stored one, secrets included.
    pub(crate) is_changed: bool,
    /// Whether no action of that name is stored.
    pub(crate) is_new: bool,
}

impl NamedActionService {
    pub(crate) async fn revise(
        &self,
        tenant_id: TenantId,
        name: String,
        mut definition: NamedActionDefinition,
    ) -> Result<DefinitionRevision, CallError> {
        definition.resolve_callers();
        definition.validate(&name)?;
        check_schema(&definition).await?;
        let stored = actions::get(&self.engine, tenant_id, &name).await?;
        let draft = SubmittedActionSettings {
            tenant_id,
            action_id: action_id(tenant_id, &name),
            action_type: &definition.action_type,
            config: &definition.config,
            secrets: definition.secrets.as_ref(),
        };
        let sealed = self.rules.seal(draft, stored.as_ref().map(StoredAction::record).as_ref());
        let sealed = sealed.map_err(|problem| {
            let problem = self.rules.with_node_setting(tenant_id, &definition.config, problem);
            CallError::invalid(problem.field, problem.problem)
        })?;
        definition.config = sealed.config;
        for value in definition.secrets.iter_mut().flat_map(|secrets| secrets.values_mut()) {
            MASK.clone_into(value);
        }

        let is_new = stored.is_none();
        let stored = stored.map(|stored| self.admin_view(stored));
        let is_changed = sealed.change != ActionConfigChange::Unchanged
            || stored.as_ref().is_none_or(|stored| stored.definition != definition);
        let is_restricted = sealed.change == ActionConfigChange::Unchanged
            && stored.as_ref().is_some_and(|stored| definition.only_restricts(&stored.definition));
        // `secrets: {}` is never assumed, because a literal token in `config` would then be signed into proofs.
        if definition.secrets.is_none() && !is_restricted {
            let problem = "is required, so that approvers and proofs can show the whole request: move each credential \
                           there and insert it with `{{ secrets.NAME }}`, or write `secrets: {}` if `config` has none";
            return Err(CallError::invalid("secrets", problem));
        }
        // Reviewers may have left since the rule was written, which must not prevent the rotation of a
        // secret.
        if stored.as_ref().is_none_or(|stored| stored.definition.approval != definition.approval) {
            self.check_reviewers(tenant_id, &definition).await?;
        }
        if definition.approval.is_some() && self.approvals().is_err() {
            return Err(approvals_disabled());
        }
        let change = if is_changed { None } else { stored.as_ref().and_then(|stored| stored.change.clone()) };
        let (hash, version_id) = match stored {
            Some(stored) if stored.definition.hash() != definition.hash() => {
                (definition.hash(), Uuid::new_v4())
            }
            Some(stored) if sealed.change == ActionConfigChange::Request => {
                (ActionDefinition::revised(stored.hash), Uuid::new_v4())
            }
            Some(stored) => (stored.hash, stored.version_id),
            None => (definition.hash(), Uuid::new_v4()),
        };
        let action =
            StoredAction { tenant_id, name, version_id, hash, definition, change, sealed: sealed.sealed };
        Ok(DefinitionRevision { action, is_changed, is_new })
    }

    /// Converts a revision to its stored form.
    pub(crate) fn to_store(&self, action: &StoredAction, by: String) -> StoredAction {
        let mut stored = concealed_view(action.clone());
        // Storing an unchanged definition again does not count as a change, and appends no second event.
        stored.change.get_or_insert_with(|| Change { by, at: self.now() });
        stored
    }

    /// An action as an administrator sees it.
    pub(crate) fn admin_view(&self, mut action: StoredAction) -> StoredAction {
        if action.definition.secrets.is_none() {
            action.definition.config = self.rules.reveal(action.tenant_id, &action.record());
        }
        action
    }

    async fn check_reviewers(
        &self,
        tenant_id: TenantId,
        definition: &NamedActionDefinition,
    ) -> Result<(), CallError> {
        let Some(rule) = &definition.approval else { return Ok(()) };
        let CallWorkflow::Review(review) = approval_rule::workflow(rule)? else { return Ok(()) };
        self.approvals().map_err(|_| approvals_disabled())?.check_review(tenant_id, &review).await
    }
}

/// Returns an action as readers other than administrators see it.
pub(crate) fn concealed_view(mut action: StoredAction) -> StoredAction {
    let definition = &mut action.definition;
    if definition.secrets.is_none() {
        definition.config = conceal_config(&definition.action_type, &definition.config);
    }
    action
}

async fn check_schema(definition: &NamedActionDefinition) -> Result<(), CallError> {
    let Some(schema) = &definition.input_schema else { return Ok(()) };
    let text = json!(schema).to_string();
    let compiled = bowline_runtime::compute(move || InputSchema::compile(&text).map(drop)).await;
    let compiled = compiled.map_err(|error| StoreError::Internal(error.to_string()))?;
    compiled.map_err(|problem| CallError::invalid("input_schema", problem))
}

fn approvals_disabled() -> CallError {
    CallError::invalid("approval", "requires the setting `approvals.enabled`")
}
