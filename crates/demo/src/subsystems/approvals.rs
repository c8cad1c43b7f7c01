//! `bowline demo --approvals`: three people approve a purchase. One of them is absent and the approval
//! escalates. Finally the proof is verified offline, and a tampered copy is rejected.
//!
//! Each person acts through the API with their own session. The demo controls the node's clock, so that a
//! week can pass instantly.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bowline_approvals::proof::{Pins, Proven, hash_of_document, page, verify};
use bowline_approvals::responses::{Approval, FullPersonProfile, SignInSessionResponse, WorkflowResponse};
use bowline_client::answers::SequencerKeys;
use bowline_client::{ApiKey, Call, Client};
use bowline_commands::operate::serve::stop_signal;
use bowline_node::Config;
use bowline_runtime::{Clock, SystemClock};
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_terminal::response::{self, ApiResponseEnvelope};
use bowline_types::{TenantId, Timestamp};
use bowline_ves::AgentPublicKey;
use reqwest::Url;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::own_node::InProcessDemoNode;
use crate::{Options, SERVE_PORT, data_folder, invoked_command, run_unless_interrupted};

/// The conventional port of the approvals listener.
const PORT: u16 = 3_001;
const WAIT_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const DAY_MICROS: i64 = 86_400_000_000;
/// The password of every demo user. The node either exits with the demo or serves only this machine.
const PASSWORD: &str = "correct horse battery";
const PEOPLE: [(&str, &str, &[&str]); 5] = [
    ("ann", "Ann", &["REQUESTER"]),
    ("bob", "Bob", &["APPROVER"]),
    ("cat", "Cat", &["APPROVER"]),
    ("dan", "Dan", &["APPROVER"]),
    ("eve", "Eve", &[]),
];
const OFFER_DOCUMENT: &str = "A printer, 700 EUR, delivered within two weeks.\n";

/// The system clock plus an offset in microseconds, which the demo increases to skip ahead.
#[derive(Debug, Default)]
struct OffsetClock(AtomicI64);

impl Clock for OffsetClock {
    fn now(&self) -> Timestamp {
        Timestamp::from_micros(SystemClock.now().micros().saturating_add(self.0.load(Ordering::SeqCst)))
    }
}

/// The approvals API address and the demo's organization.
struct DemoApprovalsApi {
    url: Url,
    organization: TenantId,
}

/// An API client that acts as one user.
struct DemoUserClient(Client);

pub(super) async fn run(context: &CommandContext, options: &Options) -> CommandResult {
    let mut stop = Box::pin(stop_signal()?);
    let address = address(options.serve)?;
    let mut config = Config { data: data_folder(context, Some("demo-approvals")), ..Config::default() };
    config.api.port = options.port.unwrap_or(if options.serve { SERVE_PORT } else { 0 });
    config.approvals.address = Some(address);
    let clock = Arc::new(OffsetClock::default());
    let node = InProcessDemoNode::start_with(config, Arc::clone(&clock) as Arc<dyn Clock>).await?;
    let result =
        run_unless_interrupted(&mut stop, Box::pin(run_demo(context, options, &node, address, &clock))).await;
    node.finish(result, options.serve, stop).await
}

/// Returns the conventional port if the node keeps running, and a free one otherwise.
fn address(keeps_running: bool) -> Result<SocketAddr, CommandError> {
    if keeps_running {
        return Ok(SocketAddr::from(([127, 0, 0, 1], PORT)));
    }
    super::ports::reserve()
}

fn purchase_workflow() -> Value {
    json!({
        "name": "Purchase",
        "states": [
            {"id": 0, "name": "Draft", "isInitial": true},
            {"id": 1, "name": "Pending"},
            {"id": 10, "name": "Approved", "isTerminal": true},
            {"id": 11, "name": "Rejected", "isTerminal": true, "outcome": "rejected"},
        ],
        "transitions": [
            {"fromState": 0, "toState": 1, "name": "Submit", "requiredRoles": ["REQUESTER"]},
            {"fromState": 1, "toState": 10, "name": "Approve", "requiredRoles": ["APPROVER"], "quorum": 3,
             "conditions": [{"field": "/amount", "op": "lte", "value": 1000}]},
            {"fromState": 1, "toState": 11, "name": "Reject", "requiredRoles": ["APPROVER"]},
        ],
    })
}

impl DemoApprovalsApi {
    /// Returns a client that authenticates with the node's administrator key.
    fn admin(&self, node: &InProcessDemoNode) -> Result<DemoUserClient, CommandError> {
        let key_file = node.data().join("admin.key");
        let key = std::fs::read_to_string(&key_file)
            .map_err(|error| CommandError::usage(format!("cannot read {}: {error}", key_file.display())))?;
        Ok(DemoUserClient(Client::new(self.url.clone(), Some(ApiKey::new(key)))?))
    }

    /// Signs a person in. Sessions last only hours, so they do not survive the demo's clock jumps.
    async fn sign_in(&self, login: &str) -> Result<DemoUserClient, CommandError> {
        let given = json!({ "organizationId": self.organization, "login": login, "password": PASSWORD });
        let call = Call::post(&["api", "v1", "auth", "login"], &given)?;
        let SignInSessionResponse { token, .. } =
            DemoUserClient(Client::new(self.url.clone(), None)?).request_json(&call).await?;
        Ok(DemoUserClient(Client::new(self.url.clone(), Some(ApiKey::new(token)))?))
    }

    /// Adds the organization header to a request.
    fn add_organization_header(&self, call: Call) -> Call {
        call.header("x-organization-id", self.organization)
    }
}

impl DemoUserClient {
    async fn request_json<T: DeserializeOwned + 'static>(&self, call: &Call) -> Result<T, CommandError> {
        Ok(response::data(&self.0.text(call).await?)?)
    }

    async fn decide(&self, id: &str, to_state: u8) -> Result<Approval, CommandError> {
        let path = ["api", "v1", "workflow-instances", id, "transition"];
        self.request_json(&Call::post(&path, &json!({ "toState": to_state }))?).await
    }
}

async fn run_demo(
    context: &CommandContext,
    options: &Options,
    node: &InProcessDemoNode,
    address: SocketAddr,
    clock: &OffsetClock,
) -> Result<(), CommandError> {
    let url =
        Url::parse(&format!("http://{address}/")).map_err(|error| CommandError::usage(error.to_string()))?;
    let approvals_api = DemoApprovalsApi { url, organization: TenantId::random() };
    let id = run_purchase(&approvals_api, node, clock).await?;

    let call = Call::post(&["api", "v1", "compliance-proofs", "instance", &id], &json!({}))?;
    let ApiResponseEnvelope::<Box<RawValue>> { data, .. } =
        approvals_api.admin(node)?.0.json(&approvals_api.add_organization_header(call)).await?;
    let sequencer: SequencerKeys =
        node.client()?.json(&Call::get(&["api", "v1", "sequencer", "keys"])).await?;
    let key_hex = sequencer.keys.first().map(|key| key.public_key.clone()).unwrap_or_default();
    let key = AgentPublicKey::parse_hex(&key_hex)
        .map_err(|error| CommandError::negative_result(error.to_string()))?;
    let trusted = Pins { sequencer_keys: vec![key], roots: Vec::new() };
    let proven = verify(data.get(), &trusted).map_err(|proof_error| {
        CommandError::negative_result(format!("the proof is invalid, which is a bug: {proof_error}"))
    })?;
    let caught = match verify(&data.get().replace("A printer", "A car"), &trusted) {
        Err(proof_error) => proof_error.to_string(),
        Ok(_) => {
            return Err(CommandError::negative_result(
                "a tampered proof passed verification, which is a bug",
            ));
        }
    };
    let write = |name: &str, text: &str| -> Result<PathBuf, CommandError> {
        let path = node.data().join(name);
        let written = std::fs::write(&path, text);
        written.map_err(|error| CommandError::usage(format!("cannot write {}: {error}", path.display())))?;
        Ok(path)
    };
    let file = write("approval.json", data.get())?;
    let html = write("approval.html", &page(&proven, &hash_of_document(data.get().as_bytes()), &trusted))?;
    write("offer.txt", OFFER_DOCUMENT)?;
    let result = ApprovalsDemoResult { proven, tamper_error: caught, file, html, key: key_hex };
    result.print(context, options, node, &approvals_api)
}

/// Requests a printer, has it approved, and returns the approval's ID.
async fn run_purchase(
    approvals_api: &DemoApprovalsApi,
    node: &InProcessDemoNode,
    clock: &OffsetClock,
) -> Result<String, CommandError> {
    let admin = approvals_api.admin(node)?;
    // Eve, the last entry in `PEOPLE`, has no role and takes part only as Bob's delegate.
    let mut eve = None;
    for (login, name, roles) in PEOPLE {
        let person = json!({ "login": login, "name": name, "roles": roles, "password": PASSWORD });
        let added: FullPersonProfile = admin
            .request_json(
                &approvals_api.add_organization_header(Call::post(&["api", "v1", "users"], &person)?),
            )
            .await?;
        eve = Some(added.id);
    }
    let workflow: WorkflowResponse = admin
        .request_json(
            &approvals_api
                .add_organization_header(Call::post(&["api", "v1", "workflows"], &purchase_workflow())?),
        )
        .await?;

    let ann = approvals_api.sign_in("ann").await?;
    let request = json!({ "workflowId": workflow.id, "title": "A printer", "data": { "amount": 700 } });
    let started: Approval =
        ann.request_json(&Call::post(&["api", "v1", "workflow-instances"], &request)?).await?;
    let id = started.id.to_string();
    let documents = ["api", "v1", "workflow-instances", &id, "documents"];
    let offer = Call::post_bytes(&documents, OFFER_DOCUMENT.into()).query("name", Some("offer.txt"));
    ann.request_json::<Approval>(&offer).await?;
    ann.decide(&id, 1).await?;
    approvals_api.sign_in("cat").await?.decide(&id, 10).await?;

    clock.0.fetch_add(8 * DAY_MICROS, Ordering::SeqCst);
    let path = ["api", "v1", "workflow-instances", &id];
    let late = tokio::time::timeout(WAIT_MAX, async {
        while admin
            .request_json::<Approval>(&approvals_api.add_organization_header(Call::get(&path)))
            .await?
            .status
            != "ESCALATED"
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok::<_, CommandError>(())
    });
    late.await.map_err(|_| {
        CommandError::new(CommandExitCode::Unreachable, "the approval did not become overdue")
    })??;

    let bob = approvals_api.sign_in("bob").await?;
    let back = Timestamp::from_micros(clock.now().micros() + DAY_MICROS);
    let delegation = json!({ "userId": eve, "until": back });
    bob.request_json::<IgnoredAny>(&Call::put(&["api", "v1", "users", "me", "delegate"], &delegation)?)
        .await?;
    approvals_api.sign_in("eve").await?.decide(&id, 10).await?;
    let approved = approvals_api.sign_in("dan").await?.decide(&id, 10).await?;
    match approved.status == "APPROVED" {
        true => Ok(id),
        false => Err(CommandError::negative_result(format!(
            "three people approved, but the status is {:?}",
            approved.status
        ))),
    }
}

/// The demo's result.
struct ApprovalsDemoResult {
    proven: Proven,
    /// The verification error for the tampered copy.
    tamper_error: String,
    file: PathBuf,
    html: PathBuf,
    key: String,
}

impl ApprovalsDemoResult {
    fn print(
        self,
        context: &CommandContext,
        options: &Options,
        node: &InProcessDemoNode,
        approvals_api: &DemoApprovalsApi,
    ) -> Result<(), CommandError> {
        let Self { proven: Proven { instance, steps, .. }, tamper_error: caught, file, html, key } = self;
        if context.is_json() {
            let seen = json!({
                "organization": approvals_api.organization, "approval_id": instance.id, "status": instance.status(),
                "steps": steps, "proof": file.display().to_string(), "page": html.display().to_string(), "tampering_caught": caught,
            });
            return output::line(&seen.to_string());
        }
        let rows = steps.iter().map(|step| {
            let on_behalf = step.on_behalf_of.as_ref().map(|name| format!(" for {name}")).unwrap_or_default();
            let who = format!("{}{on_behalf}", step.actor);
            [step.number.to_string(), step.at.to_string(), who, step.told.clone()]
        });
        output::table(["number", "at", "who", "what"], rows)?;
        output::fields([
            ("approval", format!("{}: {}", instance.title, instance.status())),
            ("proof", format!("{}: checked offline", file.display())),
            ("page", format!("{}: printable version", html.display())),
            ("tampered copy", format!("changed to a car; caught: {caught}")),
        ])?;
        let bowline = invoked_command();
        let data = node.data().display();
        let more = match options.serve {
            true => format!(
                "\n  echo '{PASSWORD}' | {bowline} approvals --organization {} sign-in dan",
                approvals_api.organization
            ),
            false => String::new(),
        };
        output::print_message(&format!(
            "\nNext:\n  {bowline} verify approval {} --sequencer-key {key} --document {data}/offer.txt{more}",
            file.display()
        ));
        Ok(())
    }
}
