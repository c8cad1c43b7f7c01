//! Checks that the parsers still accept every released command, flag and flag environment variable listed in
//! `fixtures/`.
//!
//! Hidden flags and aliases are included. Each check is also given names that never existed, and must report
//! exactly those as missing.

use clap::{Arg, Command, CommandFactory as _};

/// Reads the lines of one interface list from every recording that has an interface.
fn read_released_list(list: &str) -> Vec<String> {
    let entries = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../fixtures")).unwrap();
    let folders = entries.map(|entry| entry.unwrap().path().join("interface")).filter(|path| path.is_dir());
    let text: String = folders.map(|path| std::fs::read_to_string(path.join(list)).unwrap()).collect();
    assert!(!text.is_empty());
    // These are forwarded to `bowline-bench`, which has its own test.
    text.lines().filter(|line| !line.starts_with("bowline bench ")).map(str::to_owned).collect()
}

/// Every program, as a subcommand of one root.
fn all_programs() -> Command {
    let mut root = Command::new("programs").subcommands([
        crate::command_tree(),
        bowline_originals::caxton::Cli::command(),
        bowline_originals::sidecar::Cli::command(),
        bowline_originals::accucli::Cli::command(),
        bowline_originals::accumen::Cli::command(),
        bowline_originals::accustress::Cli::command(),
        bowline_originals::admin::Cli::command(),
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
fn no_released_command_or_flag_is_missing() {
    let programs = all_programs();
    let is_missing = |line: &&str| {
        let found = line.split(' ').try_fold(&programs, |command, word| match word.starts_with('-') {
            true => command.get_arguments().any(|argument| has_flag_name(argument, word)).then_some(command),
            false => command.find_subcommand(word),
        });
        found.is_none()
    };
    // `bowline admin` forwards its arguments to that program's parser.
    let forward = |line: &String| line.replace("bowline admin ", "stateset-sequencer-admin ");
    let lines: Vec<_> = [read_released_list("commands.txt"), read_released_list("flags.txt")]
        .iter()
        .flatten()
        .map(forward)
        .collect();
    let canaries = ["bowline schemas removed", "bowline schemas put --removed", "caxton -Z"];
    assert_eq!(
        lines.iter().map(String::as_str).chain(canaries).filter(is_missing).collect::<Vec<_>>(),
        canaries
    );
}

#[test]
fn no_released_flag_env_var_is_missing() {
    let programs = all_programs();
    let is_missing = |line: &&str| match line.split(' ').collect::<Vec<_>>()[..] {
        [variable, program, flag] => {
            !has_variable(programs.find_subcommand(program).unwrap(), variable, flag)
        }
        // The integration tests check the environment variables for settings.
        _ => false,
    };
    let lines = read_released_list("environment.txt");
    let canaries = ["REMOVED bowline --url", "BOWLINE_URL bowline --data"];
    assert_eq!(
        lines.iter().map(String::as_str).chain(canaries).filter(is_missing).collect::<Vec<_>>(),
        canaries
    );
}
