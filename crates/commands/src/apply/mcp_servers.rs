//! Expands the section `mcp_servers` into ordinary actions, one for each tool that is not denied.
//!
//! The node lists the tools and applies the rules. A stored action whose tool is now denied or gone is deleted without `--prune`,
//! and before any write, because a `deny` must never leave a tool callable.

use bowline_actions::responses::{NamedAction, PlannedTool};
use bowline_client::Call;
use bowline_terminal::exit::CommandError;
use bowline_terminal::{output, response};
use serde_json::{Value, json};

use super::api::ApplyApiClient;
use super::file::{ApplyResourceKind, DeclaredResource};
use super::orphans::OrphanedResource;
use super::variables::ExpandedVariables;

const NOTHING_CHANGED_NOTE: &str = "nothing was changed";

/// The servers of a file, as the node has listed them.
#[derive(Default)]
pub(super) struct ExpandedMcpServers {
    listed: Vec<ListedMcpServer>,
    /// The stored actions of these servers that no longer have a tool.
    pub(super) withdrawn: Vec<OrphanedResource>,
}

struct ListedMcpServer {
    name: String,
    tools: Vec<PlannedTool>,
}

impl ExpandedMcpServers {
    /// Replaces each server in `resources` with its actions.
    pub(super) async fn expand(
        api: &ApplyApiClient,
        resources: &mut Vec<DeclaredResource>,
    ) -> Result<Self, CommandError> {
        let mut servers = Self::default();
        while let Some(index) =
            resources.iter().position(|resource| resource.kind == ApplyResourceKind::McpServer)
        {
            let server = resources.remove(index);
            let actions = servers.add(api, &server, resources).await;
            let actions =
                actions.map_err(|failure| server.annotate_failure(failure, NOTHING_CHANGED_NOTE))?;
            resources.splice(index..index, actions);
        }
        // An action can move to another server of the file.
        servers.withdrawn.retain(|old| {
            !resources.iter().any(|resource| resource.matches(ApplyResourceKind::Action, &old.name))
        });
        Ok(servers)
    }

    /// Prints each tool with its rule.
    pub(super) fn print(&self, variables: &ExpandedVariables) -> Result<(), CommandError> {
        for server in &self.listed {
            output::line(&format!(
                "mcp_server {}: {} tools",
                variables.redact(&server.name),
                server.tools.len()
            ))?;
            // The server chose these names, so escape their control characters.
            let names: Vec<_> =
                server.tools.iter().map(|tool| tool.tool.escape_debug().to_string()).collect();
            let width = names.iter().map(String::len).max().unwrap_or_default();
            for (name, tool) in names.iter().zip(&server.tools) {
                let hint = tool.hint.as_ref().map(|hint| format!("(the server says: {hint})"));
                let line = format!("  {name:width$}  {:9}  {}", tool.rule, hint.unwrap_or_default());
                output::line(line.trim_end())?;
            }
        }
        Ok(())
    }

    /// Adds each server's tools and their rules to the JSON report, if the file has a server.
    pub(super) fn add_to_report(&self, mut report: Value, variables: &ExpandedVariables) -> Value {
        if self.listed.is_empty() {
            return report;
        }
        let tool_json = |tool: &PlannedTool| {
            let action = tool.action.as_deref().map(|action| variables.redact(action));
            json!({ "tool": tool.tool, "rule": tool.rule, "hint": tool.hint, "action": action })
        };
        let servers = self.listed.iter().map(|server| {
            let tools: Vec<_> = server.tools.iter().map(tool_json).collect();
            json!({ "name": variables.redact(&server.name), "tools": tools })
        });
        report["mcp_servers"] = servers.collect();
        report
    }

    async fn add(
        &mut self,
        api: &ApplyApiClient,
        server: &DeclaredResource,
        file: &[DeclaredResource],
    ) -> Result<Vec<DeclaredResource>, CommandError> {
        let mut body = server.definition.clone();
        if let Some(members) = body.as_object_mut() {
            members.remove("name");
        }
        let path = ["api", "v1", "mcp-servers", &server.name, "plan"];
        let tools: Vec<PlannedTool> = api.request_data(Call::post(&path, &body)?).await?;
        let mut actions = Vec::new();
        for tool in &tools {
            let (Some(name), Some(definition)) = (&tool.action, &tool.definition) else { continue };
            if file.iter().any(|resource| resource.matches(ApplyResourceKind::Action, name)) {
                return Err(name_taken_error(name));
            }
            let mut definition = definition.clone();
            definition["secrets"] = body.get("secrets").cloned().unwrap_or_else(|| json!({}));
            actions.push(server.derive(ApplyResourceKind::Action, name.clone(), definition));
        }
        for listed in api.list_all(ApplyResourceKind::Action).await?.iter() {
            let stored: NamedAction = response::read(&listed.document)?;
            let is_planned = actions.iter().any(|action| action.name == stored.name);
            match stored.mcp_server {
                Some(owner) if owner == server.name && !is_planned => {
                    self.withdrawn.push(OrphanedResource::action(stored.name));
                }
                None if is_planned => return Err(name_taken_error(&stored.name)),
                _ => {}
            }
        }
        self.listed.push(ListedMcpServer { name: server.name.clone(), tools });
        Ok(actions)
    }
}

/// Describes the changes to a tool's description and schema in full, because an administrator must read them
/// before the changed tool reaches callers. The regular diff shows only the beginning of a value.
pub(super) fn describe_tool_changes(stored: &NamedAction, planned: &NamedAction) -> Vec<String> {
    let mut changes = Vec::new();
    if planned.mcp_server.is_none() {
        return changes;
    }
    if stored.description != planned.description {
        let description = planned.description.as_deref().unwrap_or_default();
        changes.push(format!("the server has changed this tool's description to {description:?}"));
    }
    if stored.input_schema != planned.input_schema {
        changes.push(format!("the server has changed this tool's schema to {}", json!(planned.input_schema)));
    }
    changes
}

fn name_taken_error(action: &str) -> CommandError {
    CommandError::usage(format!("another action is already named {action}"))
        .with_hint("delete that action, or give the server another `prefix`")
}
