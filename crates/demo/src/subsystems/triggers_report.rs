//! Prints the results of the triggers demo, from the transactions to the webhook, with suggested follow-up
//! commands. The results have already been checked; this module only renders them.

use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::CommandError;
use bowline_terminal::output;
use bowline_terminal::response::{VerbatimJson, or_dash};
use bowline_triggers::responses::{Delivery, Explanation, TriggerResponse};
use bowline_types::TenantId;
use serde_json::{Value, json};

use super::dev_node::DEV_CHAIN_ID;
use super::outage::EndpointOutageResult;
use super::receiver::ReceivedDemoWebhook;
use super::triggers::{DemoRating, TriggersDemoChain};
use crate::own_node::InProcessDemoNode;
use crate::{Options, invoked_command};

/// The results of the triggers demo.
#[derive(Debug)]
pub(super) struct TriggersDemoReport<'a> {
    pub(super) chain: &'a TriggersDemoChain,
    pub(super) organization: TenantId,
    pub(super) trigger: &'a VerbatimJson<TriggerResponse>,
    pub(super) ratings: &'a [DemoRating],
    pub(super) received: &'a [ReceivedDemoWebhook],
    /// The result of the endpoint outage scenario.
    pub(super) outage: &'a EndpointOutageResult,
}

impl TriggersDemoReport<'_> {
    pub(super) fn print(
        &self,
        context: &CommandContext,
        options: &Options,
        node: &InProcessDemoNode,
        deliveries: &[VerbatimJson<Delivery>],
    ) -> Result<(), CommandError> {
        if context.is_json() {
            return output::line(&self.to_json(deliveries).to_string());
        }
        let trigger = format!("{} ({})", or_dash(&self.trigger.view.name), or_dash(&self.trigger.view.id));
        let mut fields = vec![
            (
                "chain",
                format!("{} with registry {} on {}", DEV_CHAIN_ID, self.chain.registry, self.chain.url),
            ),
            ("trigger", trigger),
        ];
        fields.extend(self.received.iter().map(|received| {
            let late = self.latency_ms(received);
            let late = late.map(|late| format!(", {late} ms after its block")).unwrap_or_default();
            ("webhook", format!("{} arrived with a valid signature{late}", received.id))
        }));
        output::fields(fields)?;
        output::line("")?;
        let rows = self.ratings.iter().map(|rated| {
            let fires = if rated.explanation.would_fire { "yes" } else { "no" };
            let number = format!("{} (block {})", rated.event.sequence_number, rated.mined.block);
            [
                rated.mined.transaction.clone(),
                number,
                rated.score.to_string(),
                fires.to_owned(),
                match_reason(&rated.explanation),
            ]
        });
        output::table(["transaction", "event", "score", "matches", "why"], rows)?;
        output::line("")?;
        let rows = deliveries.iter().map(|delivery| {
            let last = delivery.log.as_ref().and_then(|log| log.last());
            [
                or_dash(&delivery.id),
                or_dash(&delivery.state),
                or_dash(&delivery.attempts),
                or_dash(&last.and_then(|last| last.http_status)),
                format!("{} ms", or_dash(&last.map(|last| last.duration_ms))),
                or_dash(&last.map(|last| &last.destination)),
            ]
        });
        output::table(["delivery", "state", "tries", "http", "took", "to"], rows)?;
        output::line("")?;
        self.outage.print()?;
        self.print_next_steps(options, node, deliveries);
        Ok(())
    }

    fn to_json(&self, deliveries: &[VerbatimJson<Delivery>]) -> Value {
        let events = self.ratings.iter().map(|rated| {
            json!({
                "transaction": rated.mined.transaction,
                "block": rated.mined.block,
                "event_id": rated.event.id,
                "sequence_number": rated.event.sequence_number,
                "score": rated.score,
                "would_fire": rated.explanation.would_fire,
                "why": match_reason(&rated.explanation),
            })
        });
        let webhooks = self.received.iter().map(|received| {
            json!({
                "id": received.id,
                "signature": if received.signature.is_ok() { "valid" } else { "invalid" },
                "latency_ms": self.latency_ms(received),
                "body": received.body,
            })
        });
        json!({
            "chain_id": DEV_CHAIN_ID,
            "rpc_url": self.chain.url,
            "registry": self.chain.registry.to_string(),
            "organization_id": self.organization,
            "trigger": self.trigger,
            "events": events.collect::<Vec<_>>(),
            "webhooks": webhooks.collect::<Vec<_>>(),
            "deliveries": deliveries,
            "outage": self.outage.to_json(),
        })
    }

    /// Returns the milliseconds from the mining of a webhook's event to the webhook's arrival.
    fn latency_ms(&self, received: &ReceivedDemoWebhook) -> Option<u64> {
        let rated = self
            .ratings
            .iter()
            .find(|rated| received.body["transaction_hash"] == rated.mined.transaction.as_str());
        u64::try_from(received.at.saturating_duration_since(rated?.at).as_millis()).ok()
    }

    fn print_next_steps(
        &self,
        options: &Options,
        node: &InProcessDemoNode,
        deliveries: &[VerbatimJson<Delivery>],
    ) {
        let bowline = invoked_command();
        let data = node.data().display();
        let organization = self.organization;
        let trigger = or_dash(&self.trigger.view.id);
        let matched = self.ratings.iter().find(|rated| rated.explanation.would_fire);
        let event = matched.map(|rated| or_dash(&rated.event.id)).unwrap_or_default();
        let delivery = deliveries.first().map(|delivery| or_dash(&delivery.id)).unwrap_or_default();
        let (begin, command_prefix) = match options.serve {
            true => (String::new(), format!("{bowline} --data {data} --url {}", node.url())),
            false => (format!("  {bowline} serve --data {data} &\n"), format!("{bowline} --data {data}")),
        };
        let gone = if self.chain.is_started_by_demo && !options.serve {
            "\nThe demo's temporary chain has stopped; its events remain in the event log."
        } else {
            ""
        };
        output::print_message(&format!(
            "{gone}\nNext:\n{begin}  \
             {command_prefix} explain {event}\n  \
             {command_prefix} deliveries show {delivery} --organization {organization}\n  \
             {command_prefix} triggers show {trigger} --organization {organization}\n  \
             {command_prefix} triggers backtest {trigger} --organization {organization}\n  \
             {command_prefix} triggers dry-run {trigger} --event {event} --organization {organization}"
        ));
    }
}

/// Why an event matches, or the first reason why it does not.
fn match_reason(explanation: &Explanation) -> String {
    let scope = explanation.scope.iter().map(|check| (check.holds, &check.told));
    let mut conditions = explanation.conditions.iter().map(|check| (check.holds, &check.told));
    let failed = scope.chain(conditions.clone()).find(|(holds, _)| !holds);
    failed.or_else(|| conditions.next_back()).map(|(_, reason)| reason.clone()).unwrap_or_default()
}
