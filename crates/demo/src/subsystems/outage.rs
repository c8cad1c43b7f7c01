//! The second part of the triggers demo: an endpoint whose receiver is initially down. The message arrives
//! once the receiver recovers, and again when it is replayed.
//!
//! Everything uses the public API. The demo succeeds only if both deliveries have the same message ID and a
//! valid signature.

use std::time::Duration;

use bowline_client::{Call, Client};
use bowline_terminal::exit::CommandError;
use bowline_terminal::output;
use bowline_terminal::response::{self, ApiResponseEnvelope, VerbatimJson, or_dash};
use bowline_triggers::responses::{EndpointAttempt, EndpointResponse, ReplayedMessages};
use bowline_types::TenantId;
use serde_json::{Value, json};

use super::dev_node::DEV_CHAIN_ID;
use super::receiver::DemoWebhookReceiver;
use super::triggers::{TriggersDemoChain, with_timeout};

/// The rating whose event goes to the endpoint: the agent, the feedback index and the score.
const RATING: (u64, u64, u8) = (400, 3, 97);

/// The minimum score that is delivered to the endpoint.
const THRESHOLD: u8 = 95;

/// The number of deliveries that the receiver fails.
const FAILURES: usize = 1;

/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// An endpoint, and all delivery attempts for its single message.
#[derive(Debug)]
pub(super) struct EndpointOutageResult {
    endpoint: VerbatimJson<EndpointResponse>,
    /// The attempts, oldest first. The last one is the replay.
    attempts: Vec<VerbatimJson<EndpointAttempt>>,
}

impl EndpointOutageResult {
    /// Runs the outage scenario.
    ///
    /// # Errors
    /// Fails if the node misbehaves or times out.
    pub(super) async fn run_scenario(
        client: &Client,
        organization: TenantId,
        chain: &TriggersDemoChain,
        receiver: &DemoWebhookReceiver,
    ) -> Result<Self, CommandError> {
        let own = |call: Call| call.header("x-organization-id", organization);
        receiver.fail_next(FAILURES);
        let created: ApiResponseEnvelope<VerbatimJson<EndpointResponse>> =
            client.json(&own(create_endpoint_request(receiver)?)).await?;
        let endpoint = created.data;
        let id = or_dash(&endpoint.view.id);
        let _: Value = client.json(&own(create_trigger_request(&id)?)).await?;
        let (agent, number, score) = RATING;
        chain.rpc.give_feedback(chain.registry, agent, number, score).await?;
        let listed = own(Call::get(&["api", "v1", "endpoints", &id, "attempts"]));
        with_timeout(
            "the endpoint's message has not arrived",
            wait_for_attempts(client, &listed, FAILURES + 1),
        )
        .await?;
        let again = json!({ "state": "succeeded", "since": endpoint.view.updated_at });
        let replayed = Call::post(&["api", "v1", "endpoints", &id, "replay"], &again)?;
        let replayed = client.text(&own(replayed)).await?;
        if response::data::<ReplayedMessages>(&replayed)?.count != 1 {
            return Err(CommandError::negative_result(format!(
                "the replay did not contain exactly one message: {replayed}"
            )));
        }
        let attempts = wait_for_attempts(client, &listed, FAILURES + 2);
        let attempts = with_timeout("the replay has not arrived", attempts).await?;
        let arrived = receiver.received();
        let is_one = arrived.len() == 2 && arrived[0].id == arrived[1].id;
        if !is_one || arrived.iter().any(|webhook| webhook.signature.is_err()) {
            return Err(CommandError::negative_result(
                "the endpoint did not receive the same message twice, which is a bug",
            ));
        }
        Ok(Self { endpoint, attempts })
    }

    pub(super) fn print(&self) -> Result<(), CommandError> {
        let last = self.attempts.len();
        let rows = (1..).zip(&self.attempts).map(|(number, attempt)| {
            let what = if number <= FAILURES {
                "the receiver is down"
            } else if number == last {
                "replayed, under the same id"
            } else {
                "it has recovered"
            };
            [or_dash(&attempt.delivery_id), or_dash(&attempt.attempt.http_status), what.to_owned()]
        });
        output::table(
            [&format!("message to {}", or_dash(&self.endpoint.view.name)), "http", "what happened"],
            rows,
        )
    }

    pub(super) fn to_json(&self) -> Value {
        json!({ "endpoint": self.endpoint, "attempts": self.attempts })
    }
}

/// Waits until the endpoint's message has `count` attempts, and returns them oldest first.
async fn wait_for_attempts(
    client: &Client,
    listed: &Call,
    count: usize,
) -> Result<Vec<VerbatimJson<EndpointAttempt>>, CommandError> {
    loop {
        let mut attempts: Vec<VerbatimJson<EndpointAttempt>> = response::data(&client.text(listed).await?)?;
        if attempts.len() >= count {
            attempts.reverse();
            return Ok(attempts);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Builds the request that creates the endpoint.
fn create_endpoint_request(receiver: &DemoWebhookReceiver) -> Result<Call, CommandError> {
    let config = json!({ "url": receiver.url(), "signing_secrets": [receiver.secret()], "retry_secs": [1] });
    let body = json!({ "name": "the prize committee", "config": config });
    Ok(Call::post(&["api", "v1", "endpoints"], &body)?)
}

/// Builds the request that creates the trigger which delivers to the endpoint.
fn create_trigger_request(endpoint_id: &str) -> Result<Call, CommandError> {
    let body = json!({
        "name": format!("scores from {THRESHOLD} on"),
        "chain_id": DEV_CHAIN_ID,
        "registry": "reputation",
        "conditions": [
            { "condition_type": "score_threshold", "field": "score", "operator": ">=", "value": THRESHOLD },
        ],
        "actions": [{ "action_type": "endpoint", "config": { "endpoint_id": endpoint_id } }],
    });
    Ok(Call::post(&["api", "v1", "triggers"], &body)?)
}
