//! `bowline approvals approve` and `reject`: finds the transition that is meant among those that are allowed, and takes it.
//!
//! It guesses nothing: if several lead on, the person names the state.

use bowline_approvals::Action;
use bowline_client::{Call, answers};
use clap::Args;
use serde::Deserialize;
use serde_json::{Value, json};
use uuid::Uuid;

use super::{API, Listener, show, sign, told};
use crate::terminal::context::Context;
use crate::terminal::exit::{Failure, Outcome};

/// `bowline approvals approve` and `reject`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The approval
    id: Uuid,
    /// The state that it is to go to, if several are possible
    #[arg(long, value_name = "STATE")]
    to: Option<u8>,
    /// Why
    #[arg(long, value_name = "TEXT")]
    comment: Option<String>,
}

/// The person's decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Answer {
    Yes,
    No,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Transition {
    to_state: u8,
    name: String,
    outcome: Option<String>,
}

#[derive(Deserialize)]
struct Allowed {
    data: Vec<Transition>,
}

impl Transition {
    fn is_meant(&self, answer: Answer) -> bool {
        match answer {
            Answer::Yes => self.outcome.as_deref().is_none_or(|outcome| outcome == "approved"),
            Answer::No => self.outcome.as_deref() == Some("rejected"),
        }
    }
}

pub(super) async fn run(context: &Context, listener: &Listener, options: Options, answer: Answer) -> Outcome {
    context.refuse_curl()?;
    let id = options.id.to_string();
    let to_state = match options.to {
        Some(to_state) => to_state,
        None => find(context, listener, &id, answer).await?,
    };
    let body: Value = json!({ "toState": to_state, "comment": options.comment });
    let call = listener.post(&["workflow-instances", &id, "transition"], &body)?;
    act(context, listener, options.id, &call, &Action::Transition { to_state, comment: options.comment })
        .await
}

/// Makes the call of an action on an approval, and signs the action where the person has the key.
pub(super) async fn act(
    context: &Context,
    listener: &Listener,
    id: Uuid,
    call: &Call,
    action: &Action,
) -> Outcome {
    let text = acted(context, listener, call, |asked, known| asked == id && known == action).await?;
    told(context, &text, show::instance)
}

/// Makes such a call, and signs what the person typed where the person has the key; the answer.
pub(super) async fn acted(
    context: &Context,
    listener: &Listener,
    call: &Call,
    is_typed: impl Fn(Uuid, &Action) -> bool,
) -> Result<String, Failure> {
    let client = context.client_at(&listener.approvals_url)?;
    let refused = match client.text(call).await {
        // The node holds a key for this person.
        Ok(text) => return Ok(text),
        Err(refused) => refused,
    };
    let Some(file) = &listener.signing_key else { return Err(refused.into()) };
    let (id, event) = sign::signed(refused, file, is_typed)?;
    let id = id.to_string();
    let path = [API.as_slice(), &["workflow-instances", &id, "events"]].concat();
    Ok(client.text(&listener.of(Call::post_bytes(&path, event.into()))).await?)
}

/// The one transition that is allowed and meant.
pub(super) async fn find(
    context: &Context,
    listener: &Listener,
    id: &str,
    answer: Answer,
) -> Result<u8, Failure> {
    let call = listener.get(&["workflow-instances", id, "available-transitions"]);
    let text = listener.call(context, &call).await?.unwrap_or_default();
    let Allowed { data } = answers::parse(&text)?;
    let meant: Vec<&Transition> = data.iter().filter(|transition| transition.is_meant(answer)).collect();
    match meant.as_slice() {
        [only] => Ok(only.to_state),
        [] => Err(Failure::no("you may not do this to the approval as it is now").next(format!(
            "see it with `bowline approvals instances {id}`; with --to STATE the node tells its reason"
        ))),
        _ => {
            let names = meant.iter().map(|meant| format!("{} ({})", meant.to_state, meant.name));
            let names = names.collect::<Vec<_>>().join(", ");
            Err(Failure::usage(format!("several transitions are possible: {names}"))
                .next("name one with --to STATE"))
        }
    }
}
