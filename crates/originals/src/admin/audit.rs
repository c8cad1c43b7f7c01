//! Commands that, in other sequencers, repair faults that cannot occur in Bowline's database. Here they only
//! examine the database and report.
//!
//! `reencrypt-events` reads every payload, and `backfill-ves-state-roots` recomputes every root from the
//! leaves. They change nothing, with or without `--dry-run`. If they find a fault, they name it and exit with
//! 1.

use bowline_commands::operate::direct::DirectlyOpenedStore;
use bowline_event_log::ErasureRecords;
use bowline_store::{CommitmentFilter, DiagnosisScope, ReadQuery, StreamHead};
use bowline_terminal::context::until_interrupted;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::{output, progress};
use bowline_types::{StoreId, StreamId, TenantId};
use bowline_ves::{Commitment, Payload, Tree, check_stored_hashes};
use clap::Args;
use serde_json::json;

use super::{DatabaseArgs, store_failure};

/// The page size for reading commitments.
const COMMITMENTS_PER_READ: usize = 100;

/// The maximum number of faults to list.
const LISTED_FAULTS_MAX: usize = 20;

/// `reencrypt-events` and its siblings.
#[derive(Debug, Args)]
pub(super) struct EventsOptions {
    #[command(flatten)]
    streams: StreamsArgs,
    /// Rows read at a time
    #[arg(long, value_name = "COUNT", default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    batch_size: u32,
    /// Maximum number of rows to examine
    #[arg(long, value_name = "COUNT")]
    limit: Option<u64>,
    /// Accepted for compatibility: this command never changes data
    #[arg(long)]
    dry_run: bool,
    /// Accepted for compatibility: there is nothing to force
    #[arg(long)]
    force: bool,
}

/// `backfill-ves-state-roots`.
#[derive(Debug, Args)]
pub(super) struct RootsOptions {
    #[command(flatten)]
    streams: StreamsArgs,
    /// Accepted for compatibility: this command never changes data
    #[arg(long)]
    dry_run: bool,
    /// Accepted for compatibility: a commitment is never overwritten
    #[arg(long)]
    force: bool,
}

/// The streams; all by default.
#[derive(Debug, Clone, Copy, Args)]
struct StreamsArgs {
    /// Only streams of this tenant
    #[arg(long, value_name = "UUID")]
    tenant_id: Option<TenantId>,
    /// Only streams of this store
    #[arg(long, value_name = "UUID")]
    store_id: Option<StoreId>,
}

impl StreamsArgs {
    async fn heads(self, direct: &DirectlyOpenedStore) -> Result<Vec<StreamHead>, CommandError> {
        let mut heads = direct.store.streams().await.map_err(store_failure)?;
        heads.retain(|head| {
            self.tenant_id.is_none_or(|tenant| tenant == head.stream.tenant_id)
                && self.store_id.is_none_or(|store| store == head.stream.store_id)
        });
        Ok(heads)
    }
}

/// Payload counts across all examined events.
#[derive(Debug, Default)]
struct PayloadAuditTotals {
    plain: u64,
    encrypted: u64,
    /// The number of removed payloads, such as those pruned by `bowline casper prune`.
    removed: u64,
    mismatches: Vec<String>,
}

pub(super) async fn audit_events(
    database: &DatabaseArgs,
    direct: &DirectlyOpenedStore,
    options: EventsOptions,
) -> CommandResult {
    let found = until_interrupted(check_payloads(database, direct, &options)).await?;
    let examined = found.plain + found.encrypted + found.removed;
    let wrong = found.mismatches.len();
    if database.json {
        let answer = json!({
            "reencrypted": 0, "looked_at": examined, "plain": found.plain, "encrypted_by_agents": found.encrypted,
            "removed": found.removed, "encrypted_at_rest": 0, "not_matching_their_hash": found.mismatches,
            "dry_run": options.dry_run,
        });
        output::line(&answer.to_string())?;
    } else {
        output::line(&format!(
            "{} checked: {} plain, {} encrypted by their agents for their recipients, {} removed",
            output::pluralize(examined, "event", "events"),
            found.plain,
            found.encrypted,
            found.removed
        ))?;
        output::line("nothing to re-encrypt: no payload is encrypted under a key of the sequencer")?;
    }
    match wrong {
        0 => Ok(CommandExitCode::Done),
        _ => Err(CommandError::negative_result(format!(
            "payloads that don't match what was signed: {}",
            found.mismatches.join(", ")
        ))
        .with_hint("`bowline doctor --deep` and `bowline verify export` find further changes")),
    }
}

/// Checks each payload against the hash that its agent signed. A match shows that the sequencer has not
/// encrypted it since.
async fn check_payloads(
    database: &DatabaseArgs,
    direct: &DirectlyOpenedStore,
    options: &EventsOptions,
) -> Result<PayloadAuditTotals, CommandError> {
    let heads = options.streams.heads(direct).await?;
    let all: u64 = heads.iter().map(|head| head.head).sum();
    let mut left = options.limit.unwrap_or(u64::MAX);
    let bar = progress::count(database.json, Some(all.min(left))).with_message("payloads checked");
    let mut found = PayloadAuditTotals::default();
    for head in heads {
        let mut next = Some(1);
        while left > 0
            && let Some(from) = next
        {
            let count = u64::from(options.batch_size).min(left);
            let query = ReadQuery::from(head.stream, from, usize::try_from(count).unwrap_or(usize::MAX));
            let page = direct.store.read(query).await.map_err(store_failure)?;
            left -= page.events.len() as u64;
            bar.inc(page.events.len() as u64);
            next = page.next;
            for event in page.events {
                match &event.envelope.payload {
                    Payload::Plain(_) => found.plain += 1,
                    Payload::Encrypted(text) if !text.is_empty() => found.encrypted += 1,
                    Payload::Encrypted(_) | Payload::Removed => found.removed += 1,
                }
                let erasure =
                    ErasureRecords::verify(direct.store.as_ref(), &event).await.map_err(store_failure)?;
                if matches!(erasure, Some(Ok(_))) {
                    continue;
                }
                let attestation = event.receipt.signatures.as_ref().map(|signed| &signed.attestation);
                if check_stored_hashes(&event.envelope, attestation).is_err()
                    && found.mismatches.len() < LISTED_FAULTS_MAX
                {
                    found.mismatches.push(event.envelope.event_id.to_string());
                }
            }
        }
    }
    bar.finish_and_clear();
    Ok(found)
}

/// Checks that the proof table `table` does not exist. Bowline creates no such proofs, but a database from
/// another sequencer may have the table.
pub(super) async fn check_proof_table_absent(
    database: &DatabaseArgs,
    direct: &DirectlyOpenedStore,
    table: &str,
) -> CommandResult {
    let facts = direct
        .store
        .diagnose(DiagnosisScope { events_per_stream: 1, commitments_per_stream: 1, check_pages: false })
        .await;
    let tables = facts.map_err(store_failure)?.tables.map_err(CommandError::usage)?;
    let rows = tables.iter().find(|found| found.name == table).map(|found| found.rows);
    if database.json {
        output::line(&json!({ "reencrypted": 0, "table": table, "there": rows.is_some() }).to_string())?;
    }
    match rows {
        None => {
            if !database.json {
                output::line(&format!(
                    "nothing to re-encrypt: this sequencer keeps no such proofs, and there is no table {table}"
                ))?;
            }
            Ok(CommandExitCode::Done)
        }
        Some(_) => Err(CommandError::negative_result(format!(
            "the database has a table {table}, which this sequencer did not create and does not read"
        ))
        .with_hint("re-encrypt it with the tool of the sequencer that created it")),
    }
}

pub(super) async fn audit_state_roots(
    database: &DatabaseArgs,
    direct: &DirectlyOpenedStore,
    options: RootsOptions,
) -> CommandResult {
    let (examined, wrong) = until_interrupted(check_roots(database, direct, options.streams)).await?;
    if database.json {
        let answer =
            json!({ "backfilled": 0, "looked_at": examined, "wrong": wrong, "dry_run": options.dry_run });
        output::line(&answer.to_string())?;
    } else {
        let commitments = output::pluralize(examined, "commitment", "commitments");
        output::line(&format!("{commitments} checked, {} wrong", wrong.len()))?;
        if wrong.is_empty() {
            output::line("nothing to backfill: every recomputed root matches the stored one")?;
        }
    }
    match wrong.is_empty() {
        true => Ok(CommandExitCode::Done),
        false => Err(CommandError::negative_result(format!("inconsistent commitments: {}", wrong.join("; "))).with_hint(
            "never delete or overwrite a commitment, because others hold its root; see `bowline doctor --check commitments`",
        )),
    }
}

async fn check_roots(
    database: &DatabaseArgs,
    direct: &DirectlyOpenedStore,
    streams: StreamsArgs,
) -> Result<(u64, Vec<String>), CommandError> {
    let bar = progress::count(database.json, None).with_message("commitments checked");
    let mut examined = 0;
    let mut wrong = Vec::new();
    for head in streams.heads(direct).await? {
        let mut before: Option<Commitment> = None;
        loop {
            let from = before.as_ref().map_or(0, |before| before.sequence_start + 1);
            let filter = CommitmentFilter {
                stream: head.stream,
                from,
                after: 0,
                unanchored_only: false,
                limit: COMMITMENTS_PER_READ,
            };
            let page = direct.store.commitments(filter).await.map_err(store_failure)?;
            let last = page.len() < COMMITMENTS_PER_READ;
            for record in page {
                let commitment = record.commitment;
                if let Err(problem) =
                    check_commitment(direct, head.stream, &commitment, before.as_ref()).await?
                    && wrong.len() < LISTED_FAULTS_MAX
                {
                    wrong.push(format!("{}: {problem}", commitment.batch_id));
                }
                examined += 1;
                bar.inc(1);
                before = Some(commitment);
            }
            if last {
                break;
            }
        }
    }
    bar.finish_and_clear();
    Ok((examined, wrong))
}

/// Checks a commitment against its leaves and its predecessor.
async fn check_commitment(
    direct: &DirectlyOpenedStore,
    stream: StreamId,
    commitment: &Commitment,
    before: Option<&Commitment>,
) -> Result<Result<(), String>, CommandError> {
    if let Err(problem) = commitment.check().and(commitment.follows(before)) {
        return Ok(Err(problem.to_string()));
    }
    let start = commitment.sequence_start;
    let end = commitment.sequence_end;
    let leaves = match direct.store.leaves(stream, start, end).await {
        Ok(leaves) => leaves,
        Err(error @ bowline_store::StoreError::Internal(_)) => return Ok(Err(error.to_string())),
        Err(error) => return Err(store_failure(error)),
    };
    let computed = bowline_runtime::spawn_blocking(move || Tree::new(leaves).root()).await;
    let computed = computed.map_err(|error| CommandError::usage(error.to_string()))?;
    Ok(match computed == commitment.merkle_root {
        true => Ok(()),
        false => Err(format!("the leaves give the Merkle root {computed}, not {}", commitment.merkle_root)),
    })
}
