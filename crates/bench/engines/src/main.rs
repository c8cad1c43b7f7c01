//! `cargo run --release -- redb|fjall`: one engine under the reads and writes of a chain's blocks, as a row of a table.
//!
//! The state has ten million entries, and the pages of the first six levels of their tree. A block reads and writes a thousand
//! entries and the pages on their paths, and notes a thousand transactions under random ids. Nothing is hashed or executed.

mod engines;

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};

use self::engines::{Engine, Fjall, Redb, Rows};

const ENTRIES: u64 = 10_000_000;
const ENTRY_BYTES: usize = 32;

/// Levels of pages, each with sixteen times as many as the one above.
const LEVELS: u32 = 6;
const PAGE_BYTES: usize = 600;

/// Rows of one commit while the state is filled.
const FILL_ROWS: usize = 100_000;

const BLOCKS: usize = 320;
const WRITES: usize = 1_000;

/// The default of `chain.state.durable_every`.
const DURABLE_EVERY: usize = 16;

fn main() -> Result<()> {
    let name = std::env::args().nth(1).unwrap_or_default();
    let figures = match name.as_str() {
        "redb" => measure::<Redb>()?,
        "fjall" => measure::<Fjall>()?,
        _ => bail!("name the engine: redb or fjall"),
    };
    println!("| engine | reads p50 / p99 ms | commit p50 / p99 ms | mean ms a block | open ms | peak MiB |");
    println!("| {name} | {figures} |");
    Ok(())
}

fn measure<E: Engine>() -> Result<String> {
    let folder = tempfile::tempdir()?;
    let engine = E::open(folder.path())?;
    fill(&engine)?;
    let (mut reads, mut commits) = (Vec::new(), Vec::new());
    for height in 1..=BLOCKS {
        let rows = block();
        let began = Instant::now();
        let found = engine.read(&rows)?;
        reads.push(began.elapsed());
        ensure!(found == rows[0].len() + rows[1].len(), "block {height} finds {found} rows");
        let began = Instant::now();
        engine.commit(&rows, height.is_multiple_of(DURABLE_EVERY))?;
        commits.push(began.elapsed());
    }
    drop(engine);
    let began = Instant::now();
    let _engine = E::open(folder.path())?;
    let opened = millis(began.elapsed());
    let mean = millis(reads.iter().chain(&commits).sum()) / BLOCKS as f64;
    Ok(format!("{} | {} | {mean:.1} | {opened:.0} | {}", quantiles(reads), quantiles(commits), peak_mib()?))
}

fn fill(engine: &impl Engine) -> Result<()> {
    let entries = (0..ENTRIES).map(|number| (0, number.to_be_bytes().to_vec(), ENTRY_BYTES));
    let level = |level| (0..16_u32.pow(level)).map(move |index| (1, page_key(level, index), PAGE_BYTES));
    let mut all = entries.chain((0..LEVELS).flat_map(level)).peekable();
    while all.peek().is_some() {
        let mut rows = Rows::default();
        for (table, key, bytes) in all.by_ref().take(FILL_ROWS) {
            rows[table].insert(key, random(bytes));
        }
        engine.commit(&rows, true)?;
    }
    Ok(())
}

fn block() -> Rows {
    let [mut entries, mut pages, mut transactions] = Rows::default();
    for _ in 0..WRITES {
        entries.insert(fastrand::u64(..ENTRIES).to_be_bytes().to_vec(), random(ENTRY_BYTES));
        let lowest = fastrand::u32(..16_u32.pow(LEVELS - 1));
        for level in 0..LEVELS {
            pages.insert(page_key(level, lowest >> (4 * (LEVELS - 1 - level))), random(PAGE_BYTES));
        }
        transactions.insert(random(32), random(12));
    }
    [entries, pages, transactions]
}

fn page_key(level: u32, index: u32) -> Vec<u8> {
    [level.to_be_bytes(), index.to_be_bytes()].concat()
}

/// Like hashes, these can't be compressed.
fn random(bytes: usize) -> Vec<u8> {
    let mut value = vec![0; bytes];
    fastrand::fill(&mut value);
    value
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1_000.0
}

fn quantiles(mut times: Vec<Duration>) -> String {
    times.sort_unstable();
    let at = |percent: usize| millis(times[times.len() * percent / 100]);
    format!("{:.1} / {:.1}", at(50), at(99))
}

fn peak_mib() -> Result<u64> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).context("no peak of memory")?;
    Ok(peak.trim().trim_end_matches(" kB").parse::<u64>()? / 1_024)
}
