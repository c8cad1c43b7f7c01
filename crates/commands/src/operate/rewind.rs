//! `bowline rewind`: shows and accepts a database's data losses, and saves their signed records.
//!
//! An acceptance names the epoch that was shown, so it never covers a loss that happens in the meantime.

use bowline_client::{Call, answers};
use bowline_gateway::responses::{LogEpoch, RewindStatus};
use bowline_terminal::confirm::YesArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_types::{StoreId, TenantId};
use clap::Subcommand;
use serde_json::json;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// List the restores, rewinds and promotions; exit with 1 during a halt
    Status,
    /// Accept a loss of data: end a halt or the doctor's warning, and continue a checkpoint log that has no witnesses
    Accept(YesArgs),
    /// Print an organization's signed restore records, for `bowline verify files`
    Records {
        /// The organization [default: the saved tenant]
        #[arg(long, env = "BOWLINE_ORGANIZATION", value_name = "ID")]
        tenant: Option<TenantId>,
        /// Only the records that describe this store
        #[arg(long, value_name = "ID")]
        store: Option<StoreId>,
    },
}

pub(super) async fn run(context: &CommandContext, command: Command) -> CommandResult {
    let call = match &command {
        Command::Records { tenant, store } => Call::get(&["api", "v1", "restore-records"])
            .query("tenant_id", Some(context.tenant(*tenant)?))
            .query("store_id", *store),
        Command::Status | Command::Accept(_) => Call::get(&["api", "v1", "rewinds"]),
    };
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    match command {
        Command::Records { .. } => output::line(&text)?,
        Command::Accept(yes) => {
            accept(context, &text, yes).await?;
            // After a halt, the nodes are restarting and cannot be queried.
            if !answers::parse::<RewindStatus>(&text)?.is_halted {
                crate::checkpoints::warn_if_stopped(context).await;
            }
        }
        Command::Status => {
            let status: RewindStatus = answers::parse(&text)?;
            if context.is_json() {
                output::line(&text)?
            } else {
                print(&status)?
            }
            if status.is_halted {
                return Err(CommandError::negative_result(
                    "the node is halted, because its database has lost acknowledged data",
                )
                .with_hint("reconnect the server that has the data, or run `bowline rewind accept`"));
            }
        }
    }
    Ok(CommandExitCode::Done)
}

async fn accept(context: &CommandContext, text: &str, yes: YesArgs) -> Result<(), CommandError> {
    let status: RewindStatus = answers::parse(text)?;
    let Some(epoch) = status.epochs.iter().find(|epoch| epoch.needs_acceptance) else {
        if status.is_halted {
            return Err(CommandError::negative_result("the node is halted, but no loss is waiting to be accepted")
                .with_hint("wait for the nodes to restart or for a dump to load; otherwise check that the database is writable"));
        }
        return output::line(if context.is_json() { text } else { "there is no loss to accept" });
    };
    if status.is_halted {
        if !context.is_json() {
            print(&status)?;
        }
        yes.confirm_action(
            context,
            "give up the lost data and assign its sequence numbers again?",
            "nothing was accepted",
        )
        .await?;
    }
    let call = Call::post(&["api", "v1", "rewinds", "accept"], &json!({ "epoch": epoch.id }))?;
    match context.call(&call).await? {
        Some(text) if context.is_json() => output::line(&text),
        Some(_) => {
            let next = if status.is_halted { "; the nodes now restart and record it" } else { "" };
            output::line(&format!("accepted the {} of {}{next}", epoch.cause, epoch.at))
        }
        None => Ok(()),
    }
}

fn print(status: &RewindStatus) -> Result<(), CommandError> {
    for epoch in &status.epochs {
        output::fields(fields(epoch))?;
        output::line("")?;
    }
    for loss in &status.losses {
        output::line(&format!(
            "stream {} ends at {}; acknowledged events up to at least {} are lost",
            loss.stream, loss.head, loss.lost_through
        ))?;
    }
    if let Some(problem) = &status.problem {
        output::print_message(&format!("warning: rewind detection is impaired: {problem}"));
    }
    Ok(())
}

fn fields(epoch: &LogEpoch) -> Vec<(&'static str, String)> {
    let is_loss = epoch.needs_acceptance || epoch.accepted_by.is_some();
    let state = match (epoch.is_recorded, epoch.needs_acceptance) {
        (false, true) => "halted",
        (false, false) => "pending",
        (true, true) if epoch.holds_effects => {
            "not accepted; deliveries and calls wait for `bowline rewind accept`"
        }
        (true, true) => "not accepted",
        (true, false) if is_loss => "accepted",
        (true, false) => "no known loss",
    };
    let mut fields = vec![
        ("epoch", epoch.id.to_string()),
        ("began", epoch.at.to_string()),
        ("cause", epoch.cause.clone()),
        ("state", state.to_owned()),
    ];
    if is_loss && epoch.is_recorded {
        let streams = match epoch.rewound_streams {
            count if epoch.is_count_complete => count.to_string(),
            0 => "unknown".to_owned(),
            count => format!("at least {count}"),
        };
        let sources = if epoch.sources.is_empty() { "nothing".to_owned() } else { epoch.sources.join(", ") };
        fields.extend([("rewound streams", streams), ("carried over from", sources)]);
    }
    fields.extend(epoch.abandoned.iter().map(|(id, at)| ("abandoned epoch", format!("{id} of {at}"))));
    fields
}
