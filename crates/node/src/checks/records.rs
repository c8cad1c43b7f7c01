//! The check `records`: the stored records of every subsystem can be decoded.
//!
//! It finds damage before the node needs the record. Events are not scanned; `bowline verify store` checks their hashes.

use bowline_runtime::{CheckFinding, Fact, HealthCheck, NamedFinding};
use bowline_store::{ColumnScan, EncodedColumn};
use bowline_subsystem::CheckContext;

type EncodedColumnScans = Vec<(EncodedColumn, ColumnScan)>;

pub(super) const CHECKS: &[HealthCheck<Fact<EncodedColumnScans>>] =
    &[HealthCheck { name: "records", about: "no stored record is damaged", evaluate: check_records }];

/// The number of rows sampled per column without `--deep`.
const SAMPLE_ROWS: u32 = 10_000;

pub(super) async fn examine(context: &CheckContext<'_>, is_deep: bool) -> Vec<NamedFinding> {
    if !context.wants_any(CHECKS) {
        return Vec::new();
    }
    bowline_subsystem::run(
        CHECKS,
        &scan(context, if is_deep { u32::MAX } else { SAMPLE_ROWS }).await,
        context,
    )
}

async fn scan(context: &CheckContext<'_>, rows_max: u32) -> Fact<EncodedColumnScans> {
    let inspector = context.inspector.clone()?;
    let mut scans = Vec::new();
    for column in crate::subsystem_list::encoded_columns() {
        scans.push((
            column,
            column.scan(inspector.as_ref(), rows_max).await.map_err(|error| error.to_string())?,
        ));
    }
    Ok(scans)
}

fn check_records(facts: &Fact<EncodedColumnScans>) -> CheckFinding {
    let scans = match facts {
        Ok(scans) => scans,
        Err(reason) => return CheckFinding::skipped(reason),
    };
    let mut finding = if scans.iter().any(|(_, scan)| scan.damaged > 0) {
        CheckFinding::fail(
            "stored records are damaged",
            "restore a backup, or repair the listed rows; see docs/operations/durability.md",
        )
    } else if scans.iter().any(|(_, scan)| scan.scanned == u64::from(SAMPLE_ROWS)) {
        CheckFinding::ok(format!("no damage in the first {SAMPLE_ROWS} rows of each table; --deep reads all"))
    } else {
        CheckFinding::ok("every record can be decoded")
    };
    for (EncodedColumn { table, key, column, .. }, scan) in scans {
        if let Some(first) = &scan.first_damaged {
            finding = finding.with_evidence(
                format!("{table}.{column}"),
                format!("{} damaged, the first with {key} {first}", scan.damaged),
            );
        }
    }
    finding.with_evidence("values checked", scans.iter().map(|(_, scan)| scan.scanned).sum::<u64>())
}
