//! Calls the tools of MCP servers, over streamable HTTP or through a program's standard input and output.
//!
//! A trigger's delivery and an agent's tool call each open their own session. Calls of named actions share a
//! session that stays open (`pool`). Each call carries the job's ID under `_meta`, so that a server can
//! detect duplicates. A result with `isError` is a failure.

mod call;
mod catalog;
mod failures;
mod pool;
mod server;
mod session;
mod stdio;
mod transport;

use std::sync::Arc;
use std::time::Duration;

use bowline_types::{Secret, json_tree_bytes, json_value};
use futures_util::future::BoxFuture;
use reqwest::Url;
use reqwest::header::HeaderMap;
use rmcp::model::{CallToolResult, JsonObject};
use serde_json::{Map, Value};
use tokio::time::{Instant, timeout_at};

pub use self::call::render_mcp_call;
pub use self::catalog::McpTool;
pub use self::pool::McpSessionPool;
use self::server::McpServerSettings;
pub use self::session::McpSession;
use crate::guard::GuardedClient;
use crate::input::AttemptInput;
use crate::oauth::OAuthClient;
use crate::outcome::{AttemptFailure, FailureCause, FailureCode, ReceiverResponse, RequestProgress, snippet};
use crate::problem::FieldProblem;
use crate::programs::AllowedPrograms;
use crate::renderer::TemplateRenderer;
use crate::request_view::RequestView;
use crate::settings::SettingsReader;
use crate::template::{AllowedTemplateVariables, JsonTemplate, RenderContext};

const KEYS: [&str; 13] = [
    "idempotent",
    "server_url",
    "command",
    "args",
    "env",
    "headers",
    "tool_name",
    "tool_hash",
    "arguments_template",
    "timeout_ms",
    "auth_token",
    "oauth",
    "max_attempts",
];
const TOOL_NAME_BYTES_MAX: usize = 256;

/// The maximum memory in bytes that the arguments of a call may take. They are held until the server
/// responds, outside the [`TemplateRenderer`]'s budget.
const ARGUMENTS_TREE_BYTES_MAX: usize = 4 << 20;

/// An action that calls an MCP tool.
#[derive(Debug)]
pub struct McpAction {
    server: McpServerSettings,
    tool_name: String,
    /// The [`McpTool::hash`] that the server's tool must have when a named action calls it.
    tool_hash: Option<String>,
    /// The template for the arguments, or `None` to send the whole event.
    arguments: Option<Arc<JsonTemplate>>,
    time_max: Duration,
}

impl McpAction {
    /// Parses a configuration that includes its secrets.
    ///
    /// # Errors
    /// Returns the problems found in the configuration.
    pub fn parse(
        config: &Map<String, Value>,
        names: AllowedTemplateVariables<'_>,
        http: &GuardedClient,
        programs: Option<&AllowedPrograms>,
    ) -> Result<Self, Vec<FieldProblem>> {
        let mut reader = SettingsReader::new(config, &KEYS);
        let server = McpServerSettings::parse(&mut reader, names, http, programs);
        let tool_name = parse_tool_name(&mut reader);
        let tool_hash = reader.text("tool_hash", 64).map(str::to_owned);
        let arguments = parse_arguments(&mut reader, names).map(Arc::new);
        let time_max = Duration::from_millis(reader.number("timeout_ms", 1..=300_000, 30_000));
        reader.number("max_attempts", 1..=20, 1);
        reader.flag("idempotent");
        let action = server.zip(tool_name).map(|(server, tool_name)| Self {
            server,
            tool_name,
            tool_hash,
            arguments,
            time_max,
        });
        reader.finish(action)
    }

    /// Creates an action for a tool on a network server, for a caller that supplies the arguments itself.
    pub(crate) fn for_http_server(
        url: Url,
        headers: HeaderMap,
        tool_name: String,
        time_max: Duration,
    ) -> Self {
        let server = McpServerSettings::for_http_server(url, headers);
        Self { server, tool_name, tool_hash: None, arguments: None, time_max }
    }

    /// Host and port, or the program.
    pub fn destination(&self) -> String {
        self.server.destination()
    }

    /// How long one attempt may take.
    pub fn time_max(&self) -> Duration {
        self.time_max
    }

    /// Returns the request that this input would produce. Secrets are not yet masked.
    pub async fn describe(
        &self,
        renderer: &TemplateRenderer,
        input: &AttemptInput,
    ) -> Result<RequestView, AttemptFailure> {
        let arguments = Value::Object(self.render(renderer, input).await?);
        Ok(RequestView::message("tools/call", [("tool", self.tool_name.clone())], arguments.to_string()))
    }

    /// Calls the tool once, in a dedicated session.
    ///
    /// # Errors
    /// Fails if the arguments cannot be rendered, the session cannot be opened or the call fails.
    pub async fn deliver(
        &self,
        http: &GuardedClient,
        renderer: &TemplateRenderer,
        input: &AttemptInput,
    ) -> Result<ReceiverResponse, AttemptFailure> {
        let arguments = self.render(renderer, input).await?;
        let deadline = Instant::now() + self.time_max;
        let key = input.job_id.to_string();
        match self.deliver_once(http, &key, &arguments, deadline).await {
            Err(failure) if self.server.needs_new_token(&failure) => {
                Box::pin(self.deliver_once(http, &key, &arguments, deadline)).await
            }
            delivered => delivered,
        }
    }

    async fn deliver_once(
        &self,
        http: &GuardedClient,
        key: &str,
        arguments: &JsonObject,
        deadline: Instant,
    ) -> Result<ReceiverResponse, AttemptFailure> {
        let session = timeout_at(deadline, self.open_session(http)).await;
        let session = session.unwrap_or_else(|_| Err(self.timeout_failure("session")));
        let session = session.map_err(|failure| failure.with_progress(RequestProgress::NotSent))?;
        let token = session.token();
        let called = timeout_at(deadline, self.call_tool(http, &session, key, arguments.clone())).await;
        // The session is closed outside the time limit, so that a slow exit does not lose the result.
        session.close().await;
        let called = called.unwrap_or_else(|_| Err(self.timeout_failure("result")));
        let keep = |text: &[u8]| ReceiverResponse { response: snippet(text), ..ReceiverResponse::default() };
        mask_token(token.as_ref(), called.and_then(|result| outcome_of(&result, keep)))
    }

    /// Opens a session for one call.
    ///
    /// # Errors
    /// Fails if no session could be opened, in which case no tool was called.
    #[inline(never)]
    pub fn open_session<'a>(
        &'a self,
        http: &'a GuardedClient,
    ) -> BoxFuture<'a, Result<McpSession, AttemptFailure>> {
        // Boxed, so that crates that call tools do not each compile the MCP client.
        Box::pin(async move {
            let session = McpSession::open(&self.server, http, self.time_max).await?;
            if self.tool_hash.is_some() {
                session.require_tool(&self.tool_name, self.tool_hash.as_deref()).await?;
            } else if session.mirrors_arguments_in_headers() {
                // The tool list says which arguments need a header. The server rejects a call that lacks such
                // a header.
                session.list_tools().await.ok();
            }
            Ok(session)
        })
    }

    /// Calls the tool. The call carries `key`, so that a server can detect duplicates.
    ///
    /// # Errors
    /// Fails if the server returns an error or no result arrives.
    pub async fn call_tool(
        &self,
        http: &GuardedClient,
        session: &McpSession,
        key: &str,
        arguments: JsonObject,
    ) -> Result<CallToolResult, AttemptFailure> {
        let called = session.call_tool(&self.tool_name, key, arguments).await;
        called
            .map_err(|failure| self.server.invalidate_rejected_token(http, session.token().as_ref(), failure))
    }

    async fn render(
        &self,
        renderer: &TemplateRenderer,
        input: &AttemptInput,
    ) -> Result<JsonObject, AttemptFailure> {
        let failed = |problem: String| AttemptFailure::caused_by_event(FailureCode::TemplateFailed, problem);
        let rendered = match self.arguments.clone() {
            Some(template) => {
                let render = move |rendering: &mut RenderContext<'_>| {
                    let rendered = template.render(rendering).map_err(|error| failed(error.to_string()))?;
                    check_arguments(json_tree_bytes(rendered.to_string().as_bytes())).map(|()| rendered)
                };
                renderer.render(input, render).await?
            }
            None => {
                check_arguments(input.source.tree_bytes)?;
                Value::Object(input.source.members()?.into_iter().collect())
            }
        };
        match rendered {
            Value::Object(arguments) => Ok(arguments),
            _ => Err(failed("config.arguments_template: the result is not an object".to_owned())),
        }
    }

    fn timeout_failure(&self, awaited: &str) -> AttemptFailure {
        AttemptFailure::transient(
            FailureCode::Timeout,
            format!("no {awaited} within {} ms", self.time_max.as_millis()),
        )
    }
}

/// Masks the session's token, which is not among the action's own secrets if it comes from OAuth.
fn mask_token(
    token: Option<&Secret>,
    result: Result<ReceiverResponse, AttemptFailure>,
) -> Result<ReceiverResponse, AttemptFailure> {
    match token {
        Some(token) => OAuthClient::mask_result(token, result),
        None => result,
    }
}

/// Rejects arguments whose parsed values take more than [`ARGUMENTS_TREE_BYTES_MAX`].
fn check_arguments(tree_bytes: usize) -> Result<(), AttemptFailure> {
    if tree_bytes > ARGUMENTS_TREE_BYTES_MAX {
        let problem = format!("its arguments take more than {ARGUMENTS_TREE_BYTES_MAX} bytes of memory");
        return Err(AttemptFailure::caused_by_event(FailureCode::TemplateFailed, problem));
    }
    Ok(())
}

/// Converts a tool's result into the attempt's outcome.
fn outcome_of(
    result: &CallToolResult,
    keep: impl FnOnce(&[u8]) -> ReceiverResponse,
) -> Result<ReceiverResponse, AttemptFailure> {
    let response = keep(&serde_json::to_vec(result).unwrap_or_default());
    if result.is_error != Some(true) {
        return Ok(response);
    }
    let mut failure = AttemptFailure::new(
        FailureCode::McpToolError,
        "the tool reported an error",
        FailureCause::Transient { retry_after: None },
    );
    failure.response = response;
    Err(failure)
}

fn parse_tool_name(reader: &mut SettingsReader<'_>) -> Option<String> {
    let name = reader.required_text("tool_name", TOOL_NAME_BYTES_MAX)?;
    let allowed = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '_' | '-' | '/' | '.');
    if name.chars().all(allowed) {
        return Some(name.to_owned());
    }
    reader.reject("tool_name", "may contain only letters, digits, `_`, `-`, `/` and `.`");
    None
}

fn parse_arguments(
    reader: &mut SettingsReader<'_>,
    names: AllowedTemplateVariables<'_>,
) -> Option<JsonTemplate> {
    let source = reader.get("arguments_template")?;
    let parsed;
    let source = match source {
        Value::Object(_) => source,
        Value::String(text) => {
            match json_value(text) {
                Ok(value) if value.is_object() => parsed = value,
                _ => {
                    reader.reject(
                        "arguments_template",
                        "must be an object, or a string containing a JSON object",
                    );
                    return None;
                }
            }
            &parsed
        }
        _ => {
            reader.reject("arguments_template", "must be an object");
            return None;
        }
    };
    reader.json_template("arguments_template", source, names)
}
