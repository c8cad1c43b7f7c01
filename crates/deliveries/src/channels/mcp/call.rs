//! Prepares and sends a named action's call of an MCP tool.
//!
//! Without a template, the tool gets the call's arguments unchanged. Sending renders nothing, and only fills in the secrets.

use bowline_causation::call::{Protocol, RequestContent};
use bowline_types::{json_tree_bytes, json_value};
use serde_json::Value;

use super::{KEYS, McpAction, arguments, check_arguments, judged, tool_name};
use crate::actions::{AttemptInput, CallSource, DeclaredSecrets, RenderedCall, SettingsReader};
use crate::channels::{escape, origin_of};
use crate::guard::GuardedClient;
use crate::outcome::{Failure, FailureCode, ReceiverAnswer};
use crate::{FieldProblem, TemplateNames};

pub(crate) fn render_mcp_call(source: &mut CallSource<'_>) -> Result<RenderedCall, String> {
    let mut reader = SettingsReader::new(source.config, &KEYS);
    let tool = tool_name(&mut reader);
    let template = arguments(&mut reader, TemplateNames::Stored);
    let text = |setting: &str| source.config.get(setting).and_then(Value::as_str);
    let destination = text("command").map(str::to_owned).or_else(|| text("server_url").map(origin_of));
    let parsed = reader.finish(tool.zip(destination));
    let (tool, destination) = parsed.map_err(|problems| FieldProblem::list(&problems))?;

    let body = match &template {
        Some(template) => template.render_text(&mut source.rendering).map_err(|error| error.to_string())?,
        None => Value::Object(source.arguments.clone()).to_string(),
    };
    check_arguments(json_tree_bytes(body.as_bytes())).map_err(|failure| failure.message)?;
    Ok(RenderedCall {
        protocol: Protocol::Mcp,
        operation: tool,
        destination,
        url: None,
        content_type: None,
        body: Some(body),
        read: template.map(|template| template.paths()),
    })
}

impl McpAction {
    /// Sends a prepared request once.
    pub(crate) async fn send_call(
        &self,
        http: &GuardedClient,
        request: &RequestContent,
        secrets: &DeclaredSecrets,
        input: &AttemptInput,
    ) -> Result<ReceiverAnswer, Failure> {
        let body = request.body.as_ref().map(|body| secrets.fill(body, escape::json)).transpose()?;
        let Some(Ok(Value::Object(arguments))) = body.as_deref().map(json_value) else {
            return Err(Failure::of_action(FailureCode::Request, "the prepared request has no arguments"));
        };
        let result = self.call(http, input, arguments).await?;
        judged(&result, |text| ReceiverAnswer::of_call(None, text, true))
    }
}
