//! Calls of tools of MCP servers, over streamable HTTP or to a program of this machine.
//!
//! Each delivery is a session of its own: initialize, one `tools/call`, and the end. The job's id goes with the call
//! under `_meta`, so that a server recognises a repetition. A result that says `isError` is a failure. A server that names the
//! versions of the protocol which it speaks is called again in the newest common one.

mod call;
mod stdio;
mod transport;

use std::sync::Arc;
use std::time::Duration;

use bowline_runtime::{Clock, SystemClock};
use bowline_types::{Secret, json_tree_bytes, json_value};
use futures_util::future::BoxFuture;
use reqwest::Url;
use reqwest::header::HeaderMap;
use rmcp::model::{
    CallToolRequestParams, CallToolResult, ClientConfig, JsonObject, ProtocolVersion, RequestMetaObject,
};
use rmcp::service::{ClientInitializeError, RunningService, ServiceError};
use rmcp::transport::StreamableHttpClientTransport;
use rmcp::transport::streamable_http_client::{StreamableHttpClientTransportConfig, StreamableHttpError};
use rmcp::{ClientLifecycleMode, ClientServiceExt, RoleClient};
use serde_json::{Map, Value};
use tokio::time::{Instant, timeout_at};

pub(crate) use self::call::render_mcp_call;
use self::stdio::StdioServer;
use self::transport::CheckingClient;
use super::programs::Programs;
use super::webhook::{destination_of, plain_address};
use crate::RequestView;
use crate::actions::{AttemptInput, JsonTemplate, Renderer, Rendering, SettingsReader};
use crate::guard::{GuardedClient, not_sent};
use crate::outcome::{Failure, FailureCode, Fault, Progress, ReceiverAnswer, snippet};
use crate::{FieldProblem, TemplateNames, retry};

const KEYS: [&str; 8] = [
    "server_url",
    "command",
    "args",
    "tool_name",
    "arguments_template",
    "timeout_ms",
    "auth_token",
    "max_attempts",
];
const TOOL_NAME_BYTES_MAX: usize = 256;
const ARGS_MAX: usize = 64;

/// Bytes of memory that the arguments of a call take at most. They are held until the server answers, outside of the
/// [`Renderer`]'s budget.
const ARGUMENTS_TREE_BYTES_MAX: usize = 4 << 20;

/// The key of the idempotency key among a call's `_meta`.
const META_KEY: &str = "bowline/idempotency-key";

#[derive(Debug)]
enum Server {
    Http(Url),
    Program { command: String, args: Vec<String>, path: String },
}

/// A session with a server.
type Session = RunningService<RoleClient, ClientConfig>;

/// A call of a tool.
#[derive(Debug)]
pub(crate) struct McpAction {
    server: Server,
    tool_name: String,
    /// None for the whole event.
    arguments: Option<Arc<JsonTemplate>>,
    time_max: Duration,
    auth_token: Option<Secret>,
    headers: HeaderMap,
}

impl McpAction {
    /// Reads a configuration, secrets and all.
    ///
    /// # Errors
    /// Everything that is wrong with it.
    pub(crate) fn parse(
        config: &Map<String, Value>,
        names: TemplateNames<'_>,
        http: &GuardedClient,
        programs: Option<&Programs>,
    ) -> Result<Self, Vec<FieldProblem>> {
        let mut reader = SettingsReader::new(config, &KEYS);
        let server = server(&mut reader, http, programs);
        let tool_name = tool_name(&mut reader);
        let arguments = arguments(&mut reader, names).map(Arc::new);
        let time_max = Duration::from_millis(reader.number("timeout_ms", (1, 300_000), 30_000));
        let auth_token = reader.text("auth_token", 4_096).map(Secret::new);
        reader.number("max_attempts", (1, 20), 1);
        let action = server.zip(tool_name).map(|(server, tool_name)| Self {
            server,
            tool_name,
            arguments,
            time_max,
            auth_token,
            headers: HeaderMap::new(),
        });
        reader.finish(action)
    }

    /// Host and port, or the program.
    pub(crate) fn destination(&self) -> String {
        match &self.server {
            Server::Http(url) => destination_of(url),
            Server::Program { command, .. } => format!("stdio:{command}"),
        }
    }

    /// How long one attempt may take.
    pub(crate) fn time_max(&self) -> Duration {
        self.time_max
    }

    /// The request for this input, not yet masked.
    pub(crate) async fn describe(
        &self,
        renderer: &Renderer,
        input: &AttemptInput,
    ) -> Result<RequestView, Failure> {
        let arguments = Value::Object(self.render(renderer, input).await?);
        Ok(RequestView::message("tools/call", [("tool", self.tool_name.clone())], arguments.to_string()))
    }

    /// Calls it once.
    ///
    /// # Errors
    /// The error.
    pub(crate) async fn deliver(
        &self,
        http: &GuardedClient,
        renderer: &Renderer,
        input: &AttemptInput,
    ) -> Result<ReceiverAnswer, Failure> {
        let arguments = self.render(renderer, input).await?;
        let result = self.call(http, input, arguments).await?;
        judged(&result, |text| ReceiverAnswer { response: snippet(text), ..ReceiverAnswer::default() })
    }

    async fn render(&self, renderer: &Renderer, input: &AttemptInput) -> Result<JsonObject, Failure> {
        let failed = |problem: String| Failure::of_event(FailureCode::TemplateFailed, problem);
        let rendered = match self.arguments.clone() {
            Some(template) => {
                let render = move |rendering: &mut Rendering<'_>| {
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

    async fn call(
        &self,
        http: &GuardedClient,
        input: &AttemptInput,
        arguments: JsonObject,
    ) -> Result<CallToolResult, Failure> {
        let until = Instant::now() + self.time_max;
        let late = |what: &str| {
            let problem = format!("no {what} within {} ms", self.time_max.as_millis());
            Failure::passing(FailureCode::Timeout, problem)
        };
        let session = timeout_at(until, self.open(http)).await.unwrap_or_else(|_| Err(late("session")));
        let session = session.map_err(|failure| failure.with_progress(Progress::NotSent))?;
        let called = timeout_at(until, self.call_tool(&session, &input.job_id.to_string(), arguments)).await;
        // Outside the time limit, so that a slow exit does not lose the result.
        Self::close(session).await;
        called.unwrap_or_else(|_| Err(late("result")))
    }

    /// A tool of a server on the network, for a caller who brings the arguments.
    pub(crate) fn on_network(url: Url, headers: HeaderMap, tool_name: String, time_max: Duration) -> Self {
        Self { server: Server::Http(url), tool_name, arguments: None, time_max, auth_token: None, headers }
    }

    /// Begins a session in the newest version of the protocol that both sides speak.
    ///
    /// # Errors
    /// There is no session, and no tool was called.
    #[inline(never)]
    pub(crate) fn open<'a>(&'a self, http: &'a GuardedClient) -> BoxFuture<'a, Result<Session, Failure>> {
        // Boxed, so that crates that call tools do not each compile the MCP client.
        Box::pin(async move {
            let session = match self.start(http, ProtocolVersion::LATEST_WITH_INITIALIZE).await {
                Err(NotStarted { offered: Some(version), .. }) => self.start(http, version).await,
                started => started,
            };
            session.map_err(|refused| refused.failure)
        })
    }

    /// Ends a session. The call's result does not depend on it.
    pub(crate) async fn close(session: Session) {
        let _ = tokio::time::timeout(Duration::from_secs(1), session.cancel()).await;
    }

    /// Begins a session in that version of the protocol.
    async fn start(&self, http: &GuardedClient, version: ProtocolVersion) -> Result<Session, NotStarted> {
        let mut client = ClientConfig::default();
        client.client_info.name = "bowline".to_owned();
        client.client_info.version = env!("CARGO_PKG_VERSION").to_owned();
        client.protocol_version = version.clone();
        let lifecycle = match version.has_initialize() {
            true => ClientLifecycleMode::Initialize,
            false => ClientLifecycleMode::Discover { preferred_versions: vec![version.clone()] },
        };
        let running = match &self.server {
            Server::Http(url) => {
                let mut config = StreamableHttpClientTransportConfig::with_uri(url.as_str());
                config.auth_header = self.auth_token.as_ref().map(|token| token.reveal().to_owned());
                config.custom_headers =
                    self.headers.iter().map(|(name, value)| (name.clone(), value.clone())).collect();
                // A server that forgot the session never got to the tool: the call goes on in a new one.
                config.reinit_on_expired_session = true;
                let http = CheckingClient::new(http.client_for(url).await?.clone());
                client
                    .serve_with_lifecycle(StreamableHttpClientTransport::with_client(http, config), lifecycle)
                    .await
            }
            Server::Program { command, args, path } => {
                http.check_program(command, args)?;
                let mut program = tokio::process::Command::new(command);
                // The environment of this process holds secrets that no program needs.
                program.args(args).env_clear().env("PATH", path);
                let process = StdioServer::start(program).map_err(|error| {
                    Failure::of_action(FailureCode::Program, format!("{command} can't be started: {error}"))
                })?;
                client.serve_with_lifecycle(process, lifecycle).await
            }
        };
        running.map_err(|error| NotStarted {
            failure: not_initialized(&error),
            offered: version_offered(&error, &version),
        })
    }

    /// Calls the tool. The key goes with the call, so that a server recognises a repetition.
    ///
    /// # Errors
    /// The server's, or that no result came.
    pub(crate) async fn call_tool(
        &self,
        session: &Session,
        key: &str,
        arguments: JsonObject,
    ) -> Result<CallToolResult, Failure> {
        let mut call = CallToolRequestParams::new(self.tool_name.clone()).with_arguments(arguments);
        let mut meta = RequestMetaObject::default();
        meta.insert(META_KEY.to_owned(), Value::from(key));
        call.meta = Some(meta);
        session.call_tool(call).await.map_err(|error| not_called(&error))
    }
}

/// Why no session began.
struct NotStarted {
    failure: Failure,
    /// The newest version that the server speaks, if it said so and this node speaks it too.
    offered: Option<ProtocolVersion>,
}

impl From<Failure> for NotStarted {
    fn from(failure: Failure) -> Self {
        Self { failure, offered: None }
    }
}

/// The newest known version, but the one `asked` for, that a refusal names. Servers put their versions into the error's data, or
/// into its text alone; a version is a date, which is nothing else there.
fn version_offered(error: &ClientInitializeError, asked: &ProtocolVersion) -> Option<ProtocolVersion> {
    let said = match error {
        ClientInitializeError::JsonRpcError(said) => {
            format!("{} {}", said.message, said.data.as_ref().unwrap_or(&Value::Null))
        }
        ClientInitializeError::TransportError { error, .. } => {
            match error.error.downcast_ref::<StreamableHttpError<reqwest::Error>>()? {
                StreamableHttpError::UnexpectedServerResponse(said) => said.to_string(),
                _ => return None,
            }
        }
        _ => return None,
    };
    let mut known = ProtocolVersion::KNOWN_VERSIONS.iter().rev();
    known.find(|version| *version != asked && said.contains(version.as_str())).cloned()
}

/// Refuses arguments whose values take more than [`ARGUMENTS_TREE_BYTES_MAX`].
fn check_arguments(tree_bytes: usize) -> Result<(), Failure> {
    if tree_bytes > ARGUMENTS_TREE_BYTES_MAX {
        let problem = format!("its arguments take more than {ARGUMENTS_TREE_BYTES_MAX} bytes of memory");
        return Err(Failure::of_event(FailureCode::TemplateFailed, problem));
    }
    Ok(())
}

/// The outcome of a tool's result.
fn judged(
    result: &CallToolResult,
    keep: impl FnOnce(&[u8]) -> ReceiverAnswer,
) -> Result<ReceiverAnswer, Failure> {
    let answered = keep(&serde_json::to_vec(result).unwrap_or_default());
    if result.is_error != Some(true) {
        return Ok(answered);
    }
    let mut failure = Failure::new(
        FailureCode::McpToolError,
        "the tool reported an error",
        Fault::Passing { retry_after: None },
    );
    failure.answered = answered;
    Err(failure)
}

fn not_initialized(error: &ClientInitializeError) -> Failure {
    match error {
        ClientInitializeError::TransportError { error, .. } => of_transport(error),
        ClientInitializeError::JsonRpcError(said) => of_server(said),
        ClientInitializeError::ConnectionClosed(_) => {
            Failure::passing(FailureCode::ConnectionLost, "the server closed the connection")
        }
        _ => Failure::passing(
            FailureCode::McpProtocol,
            "the server does not use an MCP version that this node supports",
        ),
    }
}

fn not_called(error: &ServiceError) -> Failure {
    match error {
        ServiceError::McpError(said) => of_server(said),
        ServiceError::TransportSend(error) => of_transport(error),
        ServiceError::Timeout { .. } => {
            Failure::passing(FailureCode::Timeout, "timed out waiting for a result")
        }
        ServiceError::TransportClosed => {
            Failure::passing(FailureCode::ConnectionLost, "the server closed the connection")
        }
        _ => Failure::passing(FailureCode::McpProtocol, "the server's response is not a tool call result"),
    }
}

/// An error of the protocol: JSON-RPC's codes for what is wrong with the call are final, all others may pass.
fn of_server(said: &rmcp::model::ErrorData) -> Failure {
    let fault = match said.code.0 {
        -32_700 | -32_602..=-32_600 => Fault::Refused,
        _ => Fault::Passing { retry_after: None },
    };
    Failure::new(FailureCode::McpError, format!("{}: {}", said.code.0, said.message), fault)
}

fn of_transport(error: &rmcp::transport::DynamicTransportError) -> Failure {
    match error.error.downcast_ref::<StreamableHttpError<reqwest::Error>>() {
        Some(StreamableHttpError::Client(error)) => match error.status() {
            Some(status) => of_status(status.as_u16(), None),
            None => not_sent(error),
        },
        Some(StreamableHttpError::HttpStatus(error)) => of_status(error.status, error.retry_after.as_deref()),
        Some(StreamableHttpError::AuthRequired(_)) => of_status(401, None),
        Some(StreamableHttpError::InsufficientScope(_)) => of_status(403, None),
        // Another of its processes may know the session next time.
        Some(StreamableHttpError::SessionExpired) => {
            Failure { fault: Fault::Passing { retry_after: None }, ..of_status(404, None) }
        }
        Some(StreamableHttpError::UnexpectedServerResponse(said)) if status_of(said).is_some() => {
            of_status(status_of(said).unwrap_or_default(), None)
        }
        Some(StreamableHttpError::ResponseBodyTooLarge { max_size }) => Failure::passing(
            FailureCode::McpProtocol,
            format!("the response exceeds the limit of {max_size} bytes"),
        ),
        Some(_) => {
            Failure::passing(FailureCode::McpProtocol, "the server's response is not valid streamable HTTP")
        }
        None => Failure::passing(FailureCode::ConnectionLost, "the connection to the server was lost"),
    }
}

/// The status of an answer that the client tells as text alone: `HTTP 401 Unauthorized: …`.
fn status_of(said: &str) -> Option<u16> {
    said.strip_prefix("HTTP ")?.get(..3)?.parse().ok()
}

fn of_status(status: u16, retry_after: Option<&str>) -> Failure {
    let asked = retry_after.and_then(|value| retry::retry_after(value, SystemClock.now()));
    let fault = match status {
        408 | 425 | 429 | 500..=599 => Fault::Passing { retry_after: asked },
        _ => Fault::Refused,
    };
    let mut failure = Failure::new(FailureCode::HttpStatus, format!("HTTP status {status}"), fault);
    failure.answered.http_status = Some(status);
    failure
}

fn server(
    reader: &mut SettingsReader<'_>,
    http: &GuardedClient,
    programs: Option<&Programs>,
) -> Option<Server> {
    match (reader.get("server_url").is_some(), reader.get("command").is_some()) {
        (true, true) => {
            reader.refuse("command", "cannot be combined with server_url");
            None
        }
        (_, false) => {
            if reader.get("args").is_some() {
                reader.refuse("args", "requires command");
            }
            plain_address(reader, "server_url", http).map(Server::Http)
        }
        (false, true) => {
            let Some(programs) = programs else {
                reader.refuse("command", "programs are not allowed on this node: mcp_stdio_allowed is off");
                return None;
            };
            let command = reader.required("command", 1_024)?.to_owned();
            let args = reader.texts("args", ARGS_MAX);
            if !programs.allows(&command, &args) {
                let problem = "with these args is not listed in this node's mcp_commands";
                reader.refuse("command", problem);
                return None;
            }
            let args = args.into_iter().map(str::to_owned).collect();
            Some(Server::Program { command, args, path: programs.path.clone() })
        }
    }
}

fn tool_name(reader: &mut SettingsReader<'_>) -> Option<String> {
    let name = reader.required("tool_name", TOOL_NAME_BYTES_MAX)?;
    let allowed = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '_' | '-' | '/' | '.');
    if name.chars().all(allowed) {
        return Some(name.to_owned());
    }
    reader.refuse("tool_name", "may contain only letters, digits, `_`, `-`, `/` and `.`");
    None
}

fn arguments(reader: &mut SettingsReader<'_>, names: TemplateNames<'_>) -> Option<JsonTemplate> {
    let source = reader.get("arguments_template")?;
    let parsed;
    let source = match source {
        Value::Object(_) => source,
        Value::String(text) => {
            match json_value(text) {
                Ok(value) if value.is_object() => parsed = value,
                _ => {
                    reader.refuse(
                        "arguments_template",
                        "must be an object, or a string containing a JSON object",
                    );
                    return None;
                }
            }
            &parsed
        }
        _ => {
            reader.refuse("arguments_template", "must be an object");
            return None;
        }
    };
    reader.json_template("arguments_template", source, names)
}
