//! The names of a program's options, as hints tell them: one binary runs as several programs, by the name it is called.
//!
//! It refuses to guess: a program that names none is `bowline`. No hint names an option that the running program lacks.

use std::sync::OnceLock;

/// The options of a program that reach a node. Each has its variable with it, as in `--url or BOWLINE_URL`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Program {
    /// The node's address.
    pub(crate) url: &'static str,
    pub(crate) api_key: &'static str,
    /// The data folder; none if the program takes no key from there.
    pub(crate) data: Option<&'static str>,
    /// The command that lists a command's options.
    pub(crate) help: &'static str,
}

pub(crate) const BOWLINE: Program = Program {
    url: "--url or BOWLINE_URL",
    api_key: "--api-key or BOWLINE_API_KEY",
    data: Some("--data or BOWLINE_DATA"),
    help: "bowline help COMMAND",
};

/// The program of this process.
static RUNNING: OnceLock<Program> = OnceLock::new();

/// Sets the program of this process, once.
#[cfg(any(feature = "agents", feature = "approvals", feature = "chain"))]
pub(crate) fn choose(program: Program) {
    // A process starts as one program.
    let _ = RUNNING.set(program);
}

/// The program of this process.
pub(crate) fn running() -> &'static Program {
    RUNNING.get().unwrap_or(&BOWLINE)
}

#[cfg(test)]
impl Program {
    /// The named options and variables that a command line does not have.
    pub(crate) fn missing_in(&self, tree: &clap::Command) -> Vec<&'static str> {
        let is_there = |word: &str| {
            tree.get_arguments().any(|argument| {
                let is_option = argument.get_long().is_some_and(|long| word.strip_prefix("--") == Some(long));
                is_option || argument.get_env().is_some_and(|variable| variable == word)
            })
        };
        let named = [Some(self.url), Some(self.api_key), self.data].into_iter().flatten();
        named.flat_map(|words| words.split(" or ")).filter(|&word| !is_there(word)).collect()
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn bowline_has_the_options_that_hints_name() {
        let tree = crate::Cli::command();
        assert!(BOWLINE.missing_in(&tree).is_empty());
        let other = Program { url: "--api or BOWLINE_URL", data: None, ..BOWLINE };
        assert_eq!(other.missing_in(&tree), ["--api"]);
    }
}
