//! `bowline people` and `bowline workflows`, which reach the approvals API in the same way as `bowline approvals`.

use clap::Args;

use super::{ApprovalPageArgs, ApprovalsConnectionArgs, Command, Options, people, workflows};

#[derive(Debug, Args)]
pub(crate) struct PeopleOptions {
    #[command(flatten)]
    listener: ApprovalsConnectionArgs,
    #[command(subcommand)]
    command: Option<people::Command>,
}

#[derive(Debug, Args)]
pub(crate) struct WorkflowOptions {
    #[command(flatten)]
    listener: ApprovalsConnectionArgs,
    #[command(subcommand)]
    command: Option<workflows::Command>,
}

impl From<PeopleOptions> for Options {
    fn from(options: PeopleOptions) -> Self {
        let command = options.command.unwrap_or_else(|| people::Command::List(ApprovalPageArgs::default()));
        Self { listener: options.listener, command: Command::People(command) }
    }
}

impl From<WorkflowOptions> for Options {
    fn from(options: WorkflowOptions) -> Self {
        let command =
            options.command.unwrap_or_else(|| workflows::Command::List(ApprovalPageArgs::default()));
        Self { listener: options.listener, command: Command::Workflows(command) }
    }
}
