//! `bowline approvals assign` and `delegate`: a person is named by the name that others know, or by id.
//!
//! A name that two people have is refused, so that no approval goes to the wrong one.

use bowline_approvals::Action;
use bowline_client::{Call, answers};
use bowline_types::{AgentId, Timestamp};
use serde::Deserialize;
use serde_json::{Value, json};
use uuid::Uuid;

use super::{API, Listener, decide, show};
use crate::terminal::context::Context;
use crate::terminal::exit::{Failure, Outcome};

/// People that are asked for at a time.
const PAGE: usize = 100;

#[derive(Debug, Clone, Deserialize)]
struct Known {
    id: AgentId,
    name: String,
}

#[derive(Deserialize)]
struct People {
    data: Vec<Known>,
    next: Option<String>,
}

/// Asks a person to look at an approval.
pub(super) async fn assign(context: &Context, listener: &Listener, id: Uuid, person: &str) -> Outcome {
    context.refuse_curl()?;
    let Known { id: user_id, name } = find(context, listener, person).await?;
    let approval = id.to_string();
    let path = ["workflow-instances", approval.as_str(), "assign-approver"];
    let call = listener.post(&path, &json!({ "userId": user_id }))?;
    decide::act(context, listener, id, &call, &Action::Assign { person: user_id, name }).await
}

/// Names the person who decides for the caller until a time, or takes that back.
pub(super) async fn delegate(
    context: &Context,
    listener: &Listener,
    to: Option<(String, Timestamp)>,
) -> Outcome {
    context.refuse_curl()?;
    let path = [API.as_slice(), &["users", "me", "delegate"]].concat();
    let (call, name) = match to {
        Some((person, until)) => {
            let Known { id, name } = find(context, listener, &person).await?;
            (Call::put(&path, &json!({ "userId": id, "until": until }))?, Some(name))
        }
        None => (Call::delete(&path), None),
    };
    listener.told(context, &listener.of(call), |data| show::delegate(name, data)).await
}

/// The one person with that id or that name; capital letters don't count.
async fn find(context: &Context, listener: &Listener, person: &str) -> Result<Known, Failure> {
    if let Ok(id) = person.parse::<AgentId>() {
        let call = listener.get(&["users", &id.to_string()]);
        let text = listener.call(context, &call).await?.unwrap_or_default();
        let found: Value = answers::parse(&text)?;
        let name = found["data"]["name"].as_str().unwrap_or_default().to_owned();
        return Ok(Known { id, name });
    }
    let (mut found, mut cursor) = (Vec::new(), None);
    loop {
        let call = listener.get(&["users"]).query("limit", Some(PAGE)).query("cursor", cursor);
        let text = listener.call(context, &call).await?.unwrap_or_default();
        let People { data, next } = answers::parse(&text)?;
        found.extend(data.into_iter().filter(|known| known.name.to_lowercase() == person.to_lowercase()));
        cursor = next;
        if cursor.is_none() {
            break;
        }
    }
    match found.as_slice() {
        [only] => Ok(only.clone()),
        [] => Err(Failure::no(format!("no person has the name {person}"))
            .next("`bowline approvals people` lists all names")),
        several => {
            let ids = several.iter().map(|known| known.id.to_string()).collect::<Vec<_>>().join(", ");
            Err(Failure::usage(format!("several people have the name {person}: {ids}"))
                .next("name the person by id"))
        }
    }
}
