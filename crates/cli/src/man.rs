//! `bowline man DIR`: generates a manual page for each command from the parser's command tree.
//!
//! The pages are plain roff for `man`. Nothing else is written to the folder.

use std::path::PathBuf;
use std::{fs, io};

use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use clap::{Args, Command};
use clap_mangen::Man;

#[derive(Debug, Args)]
#[command(after_help = "\
Example: install the pages for yourself, and read one:
  bowline man ~/.local/share/man/man1 && man bowline-append")]
pub(crate) struct Options {
    /// The output folder; created if it does not exist
    #[arg(value_name = "DIR")]
    folder: PathBuf,
}

pub(crate) fn run(context: &CommandContext, options: Options) -> CommandResult {
    context.reject_curl()?;
    let to_failure = |error: io::Error| {
        CommandError::usage(format!("cannot write to {}: {error}", options.folder.display()))
            .with_hint("specify a writable folder")
    };
    fs::create_dir_all(&options.folder).map_err(to_failure)?;
    let pages = render_pages().map_err(to_failure)?;
    for (name, text) in &pages {
        fs::write(options.folder.join(format!("{name}.1")), text).map_err(to_failure)?;
    }
    let pages = output::pluralize(pages.len() as u64, "page", "pages");
    output::print_message(&format!("{pages} written to {}", options.folder.display()));
    Ok(CommandExitCode::Done)
}

/// The name and text of every page.
fn render_pages() -> io::Result<Vec<(String, String)>> {
    let mut tree = crate::command_tree().disable_help_subcommand(true);
    // Gives each command its full name and the common options.
    tree.build();
    let mut pages = Vec::new();
    collect_pages(&tree, "bowline", &mut pages)?;
    Ok(pages)
}

/// Collects the pages of a command and its subcommands.
fn collect_pages(command: &Command, name: &str, pages: &mut Vec<(String, String)>) -> io::Result<()> {
    pages.push((name.to_owned(), render_page(command, name)?));
    for below in command.get_subcommands().filter(|below| !below.is_hide_set()) {
        collect_pages(below, &format!("{name}-{}", below.get_name()), pages)?;
    }
    Ok(())
}

fn render_page(command: &Command, name: &str) -> io::Result<String> {
    let mut page = Vec::new();
    Man::new(command.clone().display_name(name.to_owned()))
        .title(name.to_uppercase())
        // Without quotes, an empty date would shift the fields after it.
        .date("\"\"")
        .source(concat!("bowline ", env!("CARGO_PKG_VERSION")))
        .render(&mut page)?;
    // Examples and tables keep their line breaks.
    Ok(String::from_utf8_lossy(&page).replace("\n.SH EXTRA\n", "\n.SH MORE\n.nf\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_has_a_page_with_its_options() {
        let pages = render_pages().unwrap();
        let page = |name: &str| &pages.iter().find(|(found, _)| found == name).unwrap().1;
        assert!(page("bowline").contains("bowline\\-append"));
        let append = page("bowline-append");
        for part in [r"\-\-batch\fR \fI<COUNT>", r"\-q\fR, \fB\-\-quiet", ".SH SYNOPSIS", "bowline append"] {
            assert!(append.contains(part), "{part}: {append}");
        }
        assert!(page("bowline-keys-rotate").contains(r"\-\-name\fR \fI<NAME>"));
        assert!(page("bowline-man").contains(".SH MORE\n.nf\nExample"));
        assert!(pages.iter().all(|(name, _)| !name.ends_with("-help")));
    }
}
