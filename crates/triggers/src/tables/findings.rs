//! Finds the first few enabled triggers and endpoints that `doctor` reports, on a read-only connection.

use bowline_store::sql::{decode, sql};
use bowline_store::{Diagnostics, StoreError};
use uuid::Uuid;

const LISTED_MAX: usize = 10;

/// Those whose templates render a missing field as empty, without saying so.
pub(crate) async fn with_lenient_templates(inspector: &dyn Diagnostics) -> Result<Vec<Uuid>, StoreError> {
    const CONDITION: &str = r#"EXISTS (SELECT 1 FROM trigger_actions n WHERE n.trigger_id = t.trigger_id
        AND n.action_type NOT IN ('append_event', 'start_approval', 'send_to_agent', 'call_contract', 'named')
        AND n.config LIKE '%{{%' AND n.config NOT LIKE '%"missing_fields":%')"#;
    select(inspector, CONDITION).await
}

/// Those with a `not_followed_by` that lacks `same`.
pub(crate) async fn without_correlation(inspector: &dyn Diagnostics) -> Result<Vec<Uuid>, StoreError> {
    const CONDITION: &str = r#"EXISTS (SELECT 1 FROM trigger_conditions n WHERE n.trigger_id = t.trigger_id
        AND n.condition_type = 'not_followed_by' AND n.config NOT LIKE '%"same":"%' AND n.config NOT LIKE '%"same":false%')"#;
    select(inspector, CONDITION).await
}

/// Those whose author's last API key was revoked.
pub(crate) async fn with_revoked_author(inspector: &dyn Diagnostics) -> Result<Vec<Uuid>, StoreError> {
    select(inspector, "t.is_author_revoked").await
}

async fn select(inspector: &dyn Diagnostics, condition: &str) -> Result<Vec<Uuid>, StoreError> {
    let select = sql(format!(
        "SELECT t.trigger_id FROM triggers t WHERE t.enabled AND t.deleted_at IS NULL AND {condition}
         ORDER BY t.trigger_id LIMIT {LISTED_MAX}"
    ));
    decode(&select.inspect(inspector).await?, |row| row.get("trigger_id"))
}
