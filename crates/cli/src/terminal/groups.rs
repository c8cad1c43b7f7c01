//! Groups the top-level commands by subject in `bowline --help`.
//!
//! clap has one heading for all subcommands, so each group is rendered separately. A build omits the commands that it lacks.

use clap::Command;

/// Roughly in the order in which a new user needs them.
const GROUPS: [(&str, &[&str]); 10] = [
    ("Server", &["serve", "demo", "init", "apply", "config", "migrate", "upgrade"]),
    ("Action", &["actions", "calls", "stories"]),
    (
        "Event",
        &[
            "append",
            "inbound",
            "tail",
            "head",
            "events",
            "schemas",
            "consumers",
            "dead-letters",
            "import",
            "export",
        ],
    ),
    ("Proof", &["prove", "audit", "verify", "commitments", "checkpoints", "witness", "anchors"]),
    ("Trigger and approval", &["triggers", "endpoints", "deliveries", "queue", "approvals"]),
    ("Blockchain", &["chain", "accumulate-simulator", "chains", "indexer", "census", "casper"]),
    ("Agent", &["agent", "message", "cluster"]),
    ("Access", &["keys", "api-keys", "encryption", "audit-log"]),
    (
        "Maintenance",
        &["doctor", "top", "explain", "backup", "rewind", "archive", "holds", "compact", "admin", "bench"],
    ),
    ("Shell", &["completions", "man"]),
];

/// Orders the commands, for completions too, and groups them in the help.
pub(crate) fn arrange(tree: Command) -> Command {
    let groups: String = GROUPS.iter().filter_map(|(subject, names)| render(&tree, subject, names)).collect();
    let ordered: Vec<&str> = names(&tree).collect();
    let tree = tree.help_template(format!(
        "{{about}}\n\nUsage: {{usage}}\n\n{groups}Options:\n{{options}}{{after-help}}"
    ));
    ordered
        .into_iter()
        .enumerate()
        .fold(tree, |tree, (place, name)| tree.mut_subcommand(name, |command| command.display_order(place)))
}

/// The grouped commands that this build has.
pub(crate) fn names(tree: &Command) -> impl Iterator<Item = &'static str> {
    GROUPS
        .into_iter()
        .flat_map(|(_, names)| names)
        .copied()
        .filter(|name| tree.find_subcommand(name).is_some())
}

fn render(tree: &Command, subject: &str, names: &[&'static str]) -> Option<String> {
    let summaries = names
        .iter()
        .filter_map(|name| Some(Command::new(*name).about(tree.find_subcommand(name)?.get_about()?.clone())));
    let mut group = Command::new("group")
        .subcommands(summaries)
        .disable_help_subcommand(true)
        .help_template(format!("{subject} commands:\n{{subcommands}}"));
    group.has_subcommands().then(|| format!("{}\n", group.render_help()))
}
