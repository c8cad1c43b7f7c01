//! Plans inbound sources.
//!
//! The node validates the name, the format and the secret, and compares the secret with the stored one.

use bowline_terminal::exit::CommandError;
use bowline_types::StoreId;
use serde::Deserialize;
use serde_json::json;

use super::ResourcePlan;
use super::api::{ApplyApiClient, ListedResourceIdentity};
use super::difference::select_fields;
use super::file::{ApplyResourceKind, DeclaredResource};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct InboundSourceResourceSpec {
    name: String,
    format: String,
    secret: String,
    store_id: Option<StoreId>,
    keep_previous_secs: Option<u32>,
}

pub(super) async fn plan(
    api: &ApplyApiClient,
    resource: &DeclaredResource,
) -> Result<ResourcePlan, CommandError> {
    let InboundSourceResourceSpec { name, format, secret, store_id, keep_previous_secs } =
        resource.parse()?;
    let mut body = json!({ "format": format, "secret": secret, "store_id": store_id });
    if let Some(secs) = keep_previous_secs {
        body["keep_previous_secs"] = secs.into();
    }
    let compared: &[&str] = if store_id.is_some() { &["format", "store_id"] } else { &["format"] };
    let stored = api
        .find::<ListedResourceIdentity>(ApplyResourceKind::InboundSource, &name)
        .await?
        .map(|stored| stored.document);
    let desired = select_fields(&body, compared);
    let plan = ResourcePlan {
        has_secrets: true,
        ..ResourcePlan::new(stored, body, &desired, |stored| select_fields(stored, compared))
    };
    plan.validated_by_node(api, &["api", "v1", "inbound-sources", &name, "check"]).await
}
