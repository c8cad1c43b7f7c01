//! Plans and registers payload schemas.

use bowline_client::{Call, answers};
use bowline_gateway::responses::SchemaResponse;
use bowline_store::SchemaCompatibility;
use bowline_terminal::exit::CommandError;
use serde::Deserialize;
use serde_json::{Value, json};

use super::ResourcePlan;
use super::api::ApplyApiClient;
use super::file::DeclaredResource;

const PATH: &[&str] = &["api", "v1", "schemas"];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SchemaResourceSpec {
    event_type: String,
    schema: Value,
    compatibility: Option<String>,
    description: Option<String>,
}

pub(super) async fn plan(
    api: &ApplyApiClient,
    resource: &DeclaredResource,
) -> Result<ResourcePlan, CommandError> {
    let SchemaResourceSpec { event_type, schema, compatibility, description } = resource.parse()?;
    let call = Call::get(PATH).query("tenant_id", api.organization).query("event_type", Some(&event_type));
    let versions: Vec<SchemaResponse> = api.list(&call, "schemas").await?;
    let stored = versions.into_iter().rfind(|version| version.status != "archived");
    let previous =
        stored.as_ref().map(|stored| answers::parse::<Value>(stored.schema_json.get())).transpose()?;
    let description = description.or_else(|| stored.as_ref()?.description.clone());
    let compatibility = match compatibility
        .or_else(|| stored.as_ref().map(|stored| stored.compatibility.clone()))
    {
        Some(mode) => SchemaCompatibility::parse(&mode)
            .ok_or_else(|| CommandError::usage("compatibility: expected backward, forward, full or none"))?,
        None => SchemaCompatibility::default(),
    };
    let body = json!({
        "tenantId": api.organization, "eventType": event_type, "schemaJson": schema,
        "compatibility": compatibility.as_str(), "description": description,
    });
    let desired = json!({
        "schema": schema, "compatibility": compatibility.as_str(), "description": description, "status": "active",
    });
    let current = stored.map(|stored| {
        json!({
            "schema": previous, "compatibility": stored.compatibility,
            "description": stored.description, "status": stored.status,
        })
    });
    let plan = ResourcePlan::new(current, body, &desired, Value::clone);
    plan.validated_by_node(api, &["api", "v1", "schemas", "check"]).await
}

pub(super) async fn write(api: &ApplyApiClient, plan: &ResourcePlan) -> Result<(), CommandError> {
    api.send(Call::post(PATH, &plan.body)?).await?;
    Ok(())
}
