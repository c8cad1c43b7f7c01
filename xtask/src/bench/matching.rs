//! Matching in figures: the events a second that one core matches against many triggers, and against ten and a hundred
//! times as many. The load generator makes the triggers and the events, counts the matches and measures.

use std::fmt::Write as _;

use anyhow::Result;
use serde::Deserialize;

use super::builds::Program;
use super::load::ask;

/// Triggers of the first two runs.
const TRIGGERS: [u64; 2] = [100_000, 1_000_000];

/// Triggers of a third run, if there is time for it.
const MANY_TRIGGERS: u64 = 10_000_000;

const EVENTS: u64 = 500_000;
const EVENTS_QUICK: u64 = 100_000;

/// The result of the generator's `match`.
#[derive(Deserialize)]
pub(super) struct Matched {
    pub(super) triggers: u64,
    organizations: u64,
    events: u64,
    matches: u64,
    looked_at: u64,
    pub(super) events_per_sec: f64,
    /// To the rate with 100,000 triggers in the same process. The generator of an older build has none.
    to_reference: Option<f64>,
    pub(super) built_seconds: f64,
    index_mib: Option<u64>,
    /// By the index's own count.
    counted_mib: Option<u64>,
}

impl Matched {
    /// The growth of the process's memory for each trigger, where the system tells it.
    pub(super) fn bytes_each(&self) -> Option<u64> {
        self.index_mib.map(|mib| (mib << 20) / self.triggers)
    }
}

/// The triggers of each run.
pub(super) fn triggers(quick: bool) -> impl Iterator<Item = u64> {
    TRIGGERS.into_iter().chain((!quick).then_some(MANY_TRIGGERS))
}

/// Measures each number of triggers in a process of its own.
pub(super) fn measure(generator: &Program, quick: bool) -> Result<Vec<Matched>> {
    triggers(quick).map(|count| measure_one(generator, count, quick)).collect()
}

/// Measures one number of triggers.
pub(super) fn measure_one(generator: &Program, triggers: u64, quick: bool) -> Result<Matched> {
    let events = if quick { EVENTS_QUICK } else { EVENTS };
    eprintln!("{events} events are held against {triggers} triggers");
    let mut command = generator.command();
    command.args(["match", "--output", "json", "--triggers", &triggers.to_string()]);
    command.args(["--events", &events.to_string()]);
    ask(&mut command, &format!("{} match", generator.name()))
}

/// The table of the runs.
pub(super) fn write(text: &mut String, runs: &[Matched]) -> Result<()> {
    let Some(first) = runs.first() else { return Ok(()) };
    writeln!(
        text,
        "\nMatching: {} `NewFeedback` events as a store returns them, read and held against enabled triggers of every type of \
         condition, no two alike, on one core, without store and memory; the matches of every event are counted.\n",
        first.events
    )?;
    text.push_str("| triggers | organizations | matches an event | looked at | events/s | to 100,000, in turns | put in within s | MiB | by the index's count | bytes a trigger |\n");
    text.push_str("|---:|---:|---:|---:|---:|---:|---:|---:|---:|---:|\n");
    for run in runs {
        let each = |count: u64| count as f64 / run.events as f64;
        let shown = |count: Option<u64>| count.map_or("–".to_owned(), |count| count.to_string());
        writeln!(
            text,
            "| {} | {} | {:.0} | {:.1} | {:.0} | {} | {:.1} | {} | {} | {} |",
            run.triggers,
            run.organizations,
            each(run.matches),
            each(run.looked_at),
            run.events_per_sec,
            run.to_reference.map_or("–".to_owned(), |ratio| format!("{ratio:.2}")),
            run.built_seconds,
            shown(run.index_mib),
            shown(run.counted_mib),
            shown(run.bytes_each())
        )?;
    }
    Ok(())
}
