//! Load generators that measure, among other things, signature verification, event ingestion, anchoring and
//! trigger matching.
//!
//! Each generator prints its results with units, as a table or as one line of JSON. `cargo xtask bench`
//! compares them with their targets. Results come from a single run, so the caller should average them on a
//! noisy machine. Operators do not need this binary, and no shipped crate depends on it.

mod agents;
mod anchor;
mod anvil;
mod approvals;
mod bodies;
mod casper;
mod chain;
mod cluster;
mod commit;
mod deliver;
mod drive;
mod fill;
mod index;
mod ingest;
mod matching;
mod memory;
mod process;
mod restart;
mod settings;
mod shown;
mod verify;
mod writer;

use anyhow::Result;
use clap::{Parser, Subcommand};

use settings::BenchSettings;

/// Load generators for a Bowline server and its parts.
#[derive(Debug, Parser)]
#[command(name = "bowline-bench", version, propagate_version = true)]
struct Cli {
    #[command(flatten)]
    settings: BenchSettings,
    #[command(subcommand)]
    command: Command,
}

/// The generators.
#[derive(Debug, Subcommand)]
enum Command {
    /// Events per second ingested by the server at --url
    Ingest(ingest::Options),
    /// Strict Ed25519 verifications per second on one core, one signature at a time
    Verify(verify::Options),
    /// Ed25519 verifications per second with a precomputed table for the key
    Prepared(verify::Options),
    /// Events per second written by one caller without a server, one transaction each
    Writer(writer::Options),
    /// Fill a stopped node's store with events, without a server, to benchmark a populated store
    Fill(fill::Options),
    /// Time to commit a million events, generate proofs, and start a node on that store
    Commit(commit::Options),
    /// Commitments anchored per second on a development node, and their gas cost
    Anchor(anchor::Options),
    /// Webhooks per second and delivery latency for the server at --url
    Deliver(deliver::Options),
    /// Logs indexed per second, compared with the chain endpoint's own throughput
    Index(index::Options),
    /// Events per second ingested by a Casper sidecar, and its read performance
    Casper(casper::Options),
    /// Contract chain performance, compared with EVM nodes
    #[command(subcommand)]
    Chain(chain::ChainBenchmark),
    /// Agent hosting performance, compared with a NATS server
    #[command(subcommand)]
    Agents(agents::AgentBenchmark),
    /// Durable writes and failover on three nodes, or on three members of etcd
    Cluster(cluster::Options),
    /// Approval decisions per second, and inbox and proof latency, without a server
    Approvals(approvals::Options),
    /// Events per second matched against many triggers on one core, without a store
    Match(matching::Options),
}

fn main() -> Result<()> {
    let Cli { settings, command } = Cli::parse();
    let settings = settings.resolve()?;
    match command {
        Command::Ingest(options) => ingest::run(&settings, options),
        Command::Verify(options) => verify::run(&settings, options, verify::VerificationMethod::Single),
        Command::Prepared(options) => verify::run(&settings, options, verify::VerificationMethod::Prepared),
        Command::Writer(options) => block_on(writer::run(&settings, options)),
        Command::Fill(options) => block_on(fill::run(&settings, options)),
        Command::Commit(options) => block_on(commit::run(&settings, options)),
        Command::Anchor(options) => block_on(anchor::run(&settings, options)),
        Command::Deliver(options) => block_on(deliver::run(&settings, options)),
        Command::Index(options) => block_on(index::run(&settings, options)),
        Command::Casper(options) => block_on(casper::run(&settings, options)),
        Command::Chain(measurement) => chain::run(&settings, measurement),
        Command::Agents(measurement) => agents::run(&settings, measurement),
        Command::Cluster(options) => block_on(cluster::run(&settings, options)),
        Command::Approvals(options) => block_on(approvals::run(&settings, options)),
        Command::Match(options) => matching::run(&settings, options),
    }
}

/// Runs a generator that uses the network or a store.
fn block_on<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(work)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn cli_definition_is_consistent() {
        Cli::command().debug_assert();
        let line = "bowline-bench ingest --url http://127.0.0.1:1 --api-key k --output json --connections 16 \
                    --batch 100 --streams 4 --seconds 8 --warmup-secs 2";
        assert!(Cli::try_parse_from(line.split_whitespace()).is_ok());
    }
}
