//! `bowline completions SHELL`: prints a shell's completion script on stdout.
//!
//! The script is generated from the parser's command tree, so the two always agree. Its last lines explain
//! how to install it.

use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandExitCode, CommandResult};
use bowline_terminal::output;
use clap::Args;
use clap_complete::{Shell, generate};

#[derive(Debug, Args)]
#[command(after_help = "\
Install it, then open a new shell:
  bash        bowline completions bash > ~/.local/share/bash-completion/completions/bowline
  zsh         bowline completions zsh > ~/.zfunc/_bowline
              with `fpath+=~/.zfunc; autoload -Uz compinit; compinit` in ~/.zshrc
  fish        bowline completions fish > ~/.config/fish/completions/bowline.fish
  elvish      bowline completions elvish >> ~/.config/elvish/rc.elv
  powershell  bowline completions powershell >> $PROFILE")]
pub(crate) struct Options {
    /// The shell
    shell: Shell,
}

pub(crate) fn run(context: &CommandContext, options: Options) -> CommandResult {
    context.reject_curl()?;
    let mut script = Vec::new();
    generate(options.shell, &mut crate::command_tree(), "bowline", &mut script);
    output::raw(&script)?;
    output::line(&format!(
        "\n# To install this script: bowline completions {0} {1}",
        options.shell,
        install_redirection(options.shell)
    ))?;
    Ok(CommandExitCode::Done)
}

/// Returns the redirection that installs the script for a shell.
fn install_redirection(shell: Shell) -> &'static str {
    match shell {
        Shell::Bash => "> ~/.local/share/bash-completion/completions/bowline",
        Shell::Zsh => "> ~/.zfunc/_bowline, with ~/.zfunc in fpath before compinit",
        Shell::Fish => "> ~/.config/fish/completions/bowline.fish",
        Shell::Elvish => ">> ~/.config/elvish/rc.elv",
        _ => ">> $PROFILE",
    }
}
