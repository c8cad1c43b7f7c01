//! Asks for confirmation before an irreversible step.
//!
//! Every command that deletes has the same `--yes` flag. Without a terminal, nothing is deleted unless it is
//! given, except by commands that were first released without a prompt.

use std::io::{self, BufRead as _, IsTerminal as _};

use clap::Args;

use crate::context::CommandContext;
use crate::exit::CommandError;
use crate::output;

// The flag of commands that delete.
#[derive(Debug, Clone, Copy, Args)]
#[allow(missing_docs, reason = "clap would turn a doc comment into help text")]
pub struct YesArgs {
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

impl YesArgs {
    /// Like [`Self::confirm`], but proceeds without a terminal, because existing scripts do not pass `--yes`.
    pub async fn confirm_on_terminal(self, context: &CommandContext, what: &str) -> Result<(), CommandError> {
        if io::stdin().is_terminal() && io::stderr().is_terminal() {
            self.confirm(context, what).await?;
        }
        Ok(())
    }

    /// Asks before `what` is deleted, unless `--yes` is given or the request is only printed (`--curl`).
    pub async fn confirm(self, context: &CommandContext, what: &str) -> Result<(), CommandError> {
        self.confirm_action(context, &format!("permanently delete {what}?"), "nothing was deleted").await
    }

    /// Like [`Self::confirm`], for a step that is not a deletion. `declined` is the error message if it is not confirmed.
    pub async fn confirm_action(
        self,
        context: &CommandContext,
        question: &str,
        declined: &str,
    ) -> Result<(), CommandError> {
        if self.yes || context.is_curl_mode() {
            return Ok(());
        }
        prompt_yes_no(question, declined).await
    }
}

/// Asks a yes/no question, and fails unless the answer is yes. Without a terminal it always fails, with
/// advice to pass `--yes`. `undone` describes what did not happen.
pub async fn prompt_yes_no(question: &str, undone: &str) -> Result<(), CommandError> {
    if !io::stdin().is_terminal() {
        return Err(CommandError::usage(format!(
            "{undone}: there is no terminal to prompt for confirmation"
        ))
        .with_hint("pass --yes to confirm"));
    }
    output::print_message(&format!("{question} [y/N]"));
    let answer = bowline_runtime::spawn_blocking(|| {
        let mut line = String::new();
        io::stdin().lock().read_line(&mut line).map(|_| line)
    });
    let line = answer.await.ok().and_then(Result::ok).unwrap_or_default();
    match line.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(CommandError::negative_result(undone)),
    }
}
