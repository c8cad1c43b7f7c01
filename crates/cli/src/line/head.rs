//! `bowline head`: the last sequence number of a stream, or of every stream that the key may see.
//!
//! The numbers are the server's word; `verify export` checks the events behind them.

use bowline_client::answers::Head;
use bowline_client::{Call, answers};
use clap::Args;
use serde::Deserialize;

use crate::terminal::args::StreamArgs;
use crate::terminal::context::Context;
use crate::terminal::exit::{Exit, Outcome};
use crate::terminal::output;

/// `bowline head`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    stream: StreamArgs,
}

#[derive(Deserialize)]
struct NamedHead {
    #[serde(flatten)]
    head: Head,
    name: Option<String>,
}

#[derive(Deserialize)]
struct Streams {
    data: Vec<NamedHead>,
}

pub(crate) async fn run(context: &Context, options: Options) -> Outcome {
    let all = options.stream.tenant.is_none() && options.stream.store.is_none();
    let call = match all {
        true => Call::get(&["api", "v1", "ves", "streams"]),
        false => Call::get(&["api", "v1", "ves", "head"]).stream(context.stream(options.stream)?),
    };
    let Some(text) = context.call(&call).await? else { return Ok(Exit::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(Exit::Done);
    }
    let heads = match all {
        true => answers::parse::<Streams>(&text)?.data,
        false => vec![answers::parse::<NamedHead>(&text)?],
    };
    if heads.is_empty() {
        output::talk("there are no streams yet; `bowline append` creates one");
        return Ok(Exit::Done);
    }
    output::table(["store", "tenant", "head", "committed", "updated at", "name"], heads.iter().map(row))?;
    Ok(Exit::Done)
}

fn row(NamedHead { head, name }: &NamedHead) -> [String; 6] {
    let stream = head.stream();
    [
        stream.store_id.to_string(),
        stream.tenant_id.to_string(),
        head.head_sequence.to_string(),
        head.committed_sequence.to_string(),
        head.updated_at.clone().unwrap_or_default(),
        name.as_deref().unwrap_or("-").to_owned(),
    ]
}
