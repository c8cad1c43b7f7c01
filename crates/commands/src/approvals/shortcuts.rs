//! `bowline people` and `bowline workflows`: top-level names for commands of `bowline approvals`.
//!
//! Each is translated into the `approvals` command that does the work, so the two spellings cannot differ.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::{ApprovalPageArgs, ApprovalsConnectionArgs, Command, Options, people, templates};

#[derive(Debug, Args)]
pub(crate) struct PeopleOptions {
    #[command(flatten)]
    listener: ApprovalsConnectionArgs,
    #[command(subcommand)]
    command: Option<people::PeopleShortcutCommand>,
}

#[derive(Debug, Args)]
pub(crate) struct WorkflowOptions {
    #[command(flatten)]
    listener: ApprovalsConnectionArgs,
    #[command(subcommand)]
    command: Option<WorkflowCommand>,
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
enum WorkflowCommand {
    /// List the published workflows; the default
    List(ApprovalPageArgs),
    /// Publish a new workflow
    #[command(visible_alias = "publish")]
    Create {
        /// The workflow, as YAML or JSON
        file: PathBuf,
    },
    /// Publish the next version of a workflow
    Update {
        /// The new version, as YAML or JSON
        file: PathBuf,
        /// The workflow's name or ID [default: the name in the file]
        #[arg(long, value_name = "WORKFLOW")]
        workflow: Option<String>,
        /// Update the workflow only if this version is still the published one
        #[arg(long, value_name = "N")]
        if_version: Option<u64>,
    },
    /// Validate a workflow without publishing it
    Check {
        /// The workflow, as YAML or JSON
        file: PathBuf,
    },
    /// Print an example workflow
    Example,
}

impl From<PeopleOptions> for Options {
    fn from(options: PeopleOptions) -> Self {
        let shortcut = options
            .command
            .unwrap_or_else(|| people::PeopleShortcutCommand::List(ApprovalPageArgs::default()));
        Self { listener: options.listener, command: Command::People(shortcut.into()) }
    }
}

impl From<WorkflowOptions> for Options {
    fn from(options: WorkflowOptions) -> Self {
        let mut flags = templates::Options::default();
        match options.command {
            None => {}
            Some(WorkflowCommand::List(page)) => flags.page = page,
            Some(WorkflowCommand::Create { file }) => flags.publish = Some(file),
            Some(WorkflowCommand::Update { file, workflow, if_version }) => {
                flags.publish = Some(file);
                flags.update = Some(workflow);
                flags.if_version = if_version;
            }
            Some(WorkflowCommand::Check { file }) => flags.check = Some(file),
            Some(WorkflowCommand::Example) => flags.example = true,
        }
        Self { listener: options.listener, command: Command::Templates(flags) }
    }
}
