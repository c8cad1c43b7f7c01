//! `bowline man DIR`: a manual page for each command, made from the tree that parses the command line.
//!
//! The pages are plain roff for `man`. It refuses to write anything but them into the folder.

use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;

use clap::{Arg, Args, Command};

use crate::terminal::context::Context;
use crate::terminal::exit::{Exit, Failure, Outcome};
use crate::terminal::output;

/// `bowline man`.
#[derive(Debug, Args)]
#[command(after_help = "\
Example: install the pages for yourself, and read one:
  bowline man ~/.local/share/man/man1 && man bowline-append")]
pub(crate) struct Options {
    /// The output folder; created if it does not exist
    #[arg(value_name = "DIR")]
    folder: PathBuf,
}

pub(crate) fn run(context: &Context, options: Options) -> Outcome {
    context.refuse_curl()?;
    let refuse = |error: std::io::Error| {
        Failure::usage(format!("cannot write to {}: {error}", options.folder.display()))
            .next("specify a writable folder")
    };
    fs::create_dir_all(&options.folder).map_err(refuse)?;
    let mut tree = crate::tree();
    // Gives each command its full name and the common options.
    tree.build();
    let mut pages = Vec::new();
    collect(&tree, "bowline", &mut pages);
    for (name, text) in &pages {
        fs::write(options.folder.join(format!("{name}.1")), text).map_err(refuse)?;
    }
    let pages = output::counted(pages.len() as u64, "page", "pages");
    output::talk(&format!("{pages} written to {}", options.folder.display()));
    Ok(Exit::Done)
}

/// The pages of a command and of those below it.
fn collect(command: &Command, name: &str, pages: &mut Vec<(String, String)>) {
    pages.push((name.to_owned(), page(command, name)));
    for below in shown(command) {
        collect(below, &format!("{name}-{}", below.get_name()), pages);
    }
}

fn shown(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|below| !below.is_hide_set() && below.get_name() != "help")
}

fn page(command: &Command, name: &str) -> String {
    let about = command.get_about().map(ToString::to_string).unwrap_or_default();
    let mut page = format!(
        ".TH {} 1 \"\" \"bowline {}\"\n.SH NAME\n{} \\- {}\n",
        name.to_uppercase(),
        env!("CARGO_PKG_VERSION"),
        escaped(name),
        escaped(&about)
    );
    let usage = command.clone().render_usage().to_string();
    section(&mut page, "SYNOPSIS", usage.trim_start_matches("Usage: "));
    if let Some(long) = command.get_long_about() {
        section(&mut page, "DESCRIPTION", &long.to_string());
    }
    let arguments: Vec<&Arg> = command.get_arguments().filter(|argument| !argument.is_hide_set()).collect();
    if !arguments.is_empty() {
        page.push_str(".SH OPTIONS\n");
    }
    for argument in arguments {
        let help = argument.get_help().map(ToString::to_string).unwrap_or_default();
        // Writing to a string does not fail.
        let _ = write!(page, ".TP\n\\fB{}\\fR\n{}\n", escaped(&spelling(argument)), escaped(&help));
    }
    let mut below = shown(command).peekable();
    if below.peek().is_some() {
        page.push_str(".SH COMMANDS\n");
    }
    for one in below {
        let about = one.get_about().map(ToString::to_string).unwrap_or_default();
        let _ = write!(
            page,
            ".TP\n\\fB{}\\-{}\\fR(1)\n{}\n",
            escaped(name),
            escaped(one.get_name()),
            escaped(&about)
        );
    }
    if let Some(more) = command.get_after_help() {
        section(&mut page, "MORE", &more.to_string());
    }
    page
}

/// A section whose lines stay as they are.
fn section(page: &mut String, title: &str, text: &str) {
    let _ = write!(page, ".SH {title}\n.nf\n{}\n.fi\n", escaped(text.trim_end()));
}

/// An option as a person types it: `-q, --quiet`, `--url URL`, `[FILE]`.
fn spelling(argument: &Arg) -> String {
    let value = argument.get_value_names().into_iter().flatten().map(|name| name.as_str());
    let value = value.collect::<Vec<_>>().join(" ");
    if argument.is_positional() {
        return if value.is_empty() { argument.get_id().to_string().to_uppercase() } else { value };
    }
    let short = argument.get_short().map(|short| format!("-{short}"));
    let long = argument.get_long().map(|long| format!("--{long}"));
    let names = short.into_iter().chain(long).collect::<Vec<_>>().join(", ");
    match argument.get_action().takes_values() && !value.is_empty() {
        true => format!("{names} {value}"),
        false => names,
    }
}

/// Text without meaning for roff.
fn escaped(text: &str) -> String {
    let lines = text.lines().map(|line| {
        let line = line.replace('\\', "\\e").replace('-', "\\-");
        // At the start of a line these two begin a request.
        if line.starts_with(['.', '\'']) { format!("\\&{line}") } else { line }
    });
    lines.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_has_a_page_with_its_options() {
        let mut tree = crate::tree();
        tree.build();
        let mut pages = Vec::new();
        collect(&tree, "bowline", &mut pages);
        let page = |name: &str| &pages.iter().find(|(found, _)| found == name).unwrap().1;
        assert!(page("bowline").contains("bowline\\-append"));
        let append = page("bowline-append");
        for part in ["\\-\\-batch COUNT", "\\-q, \\-\\-quiet", ".SH SYNOPSIS", "bowline append"] {
            assert!(append.contains(part), "{part}: {append}");
        }
        assert!(page("bowline-keys-rotate").contains("\\-\\-name NAME"));
        assert_eq!(escaped(".x\n'y\n\\z"), "\\&.x\n\\&'y\n\\ez");
    }
}
