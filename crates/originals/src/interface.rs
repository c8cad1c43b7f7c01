//! Checks that the replaced products' programs accept their commands, flags and variables.
//!
//! A line of `interface.txt` is a command with its flags, and one of `interface_variables.txt` is a variable with
//! its program and flag. Each check is also given names that do not exist, and must report exactly those.

use clap::{Arg, Command, CommandFactory as _};

/// Every program, as a subcommand of one root.
fn all_programs() -> Command {
    let mut root = Command::new("programs").subcommands([
        crate::caxton::Cli::command(),
        crate::sidecar::Cli::command(),
        crate::accucli::Cli::command(),
        crate::accumen::Cli::command(),
        crate::accustress::Cli::command(),
        crate::admin::Cli::command(),
    ]);
    root.build();
    root
}

fn has_flag_name(argument: &Arg, flag: &str) -> bool {
    let long = argument.get_all_aliases().into_iter().flatten().chain(argument.get_long());
    let short = argument.get_all_short_aliases().into_iter().flatten().chain(argument.get_short());
    long.map(|name| format!("--{name}")).chain(short.map(|name| format!("-{name}"))).any(|name| name == flag)
}

fn has_variable(command: &Command, variable: &str, flag: &str) -> bool {
    let sets_flag = |argument: &Arg| {
        argument.get_env().is_some_and(|name| name == variable) && has_flag_name(argument, flag)
    };
    command.get_arguments().any(sets_flag)
        || command.get_subcommands().any(|inner| has_variable(inner, variable, flag))
}

#[test]
fn no_command_or_flag_is_missing() {
    let programs = all_programs();
    let is_missing = |line: &&str| {
        let found = line.split(' ').try_fold(&programs, |command, word| match word.starts_with('-') {
            true => command.get_arguments().any(|argument| has_flag_name(argument, word)).then_some(command),
            false => command.find_subcommand(word),
        });
        found.is_none()
    };
    let canaries = ["caxton agent removed", "caxton agent list --removed", "caxton -Z"];
    let lines = include_str!("interface.txt").lines().chain(canaries);
    assert_eq!(lines.filter(is_missing).collect::<Vec<_>>(), canaries);
}

#[test]
fn no_variable_of_a_flag_is_missing() {
    let programs = all_programs();
    let is_missing = |line: &&str| match line.split(' ').collect::<Vec<_>>()[..] {
        [variable, program, flag] => {
            !has_variable(programs.find_subcommand(program).unwrap(), variable, flag)
        }
        _ => true,
    };
    let canaries = ["REMOVED caxton --output", "CAXTON_TOKEN caxton --output"];
    let lines = include_str!("interface_variables.txt").lines().chain(canaries);
    assert_eq!(lines.filter(is_missing).collect::<Vec<_>>(), canaries);
}
