//! `bowline chain organization-account`: the account that the node holds for an organization.

use bowline_chain::responses::OrganizationAccount;
use bowline_client::Call;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandExitCode, CommandResult};
use bowline_terminal::{output, response};
use bowline_types::TenantId;
use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The organization [default: the key's own, or this machine's]
    #[arg(long, value_name = "UUID", env = "BOWLINE_ORGANIZATION")]
    organization: Option<TenantId>,
}

pub(super) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    let call =
        |tenant: Option<TenantId>| Call::get(&["api", "v1", "chain", "account"]).query("tenant_id", tenant);
    let response = match context.call(&call(options.organization)).await {
        Err(failure)
            if failure.code.as_deref() == Some(bowline_types::Code::MissingRequiredField.as_str()) =>
        {
            context.call(&call(Some(context.tenant(None)?))).await
        }
        response => response,
    };
    let Some(text) = response? else { return Ok(CommandExitCode::Done) };
    if context.is_json() {
        output::line(&text)?;
    } else {
        let OrganizationAccount { account, balance, spent_today, daily_spend_max } = response::data(&text)?;
        output::fields([
            ("account", account),
            ("balance", balance.to_string()),
            ("spent today", format!("{spent_today} of {daily_spend_max}")),
        ])?;
    }
    Ok(CommandExitCode::Done)
}
