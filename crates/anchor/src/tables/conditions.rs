//! The fragments that several statements share.

use bowline_store::sql::Dialect;

/// That an `anchors` row called `a` is to the present target; null if there is none.
pub(super) const TO_PRESENT: &str = "a.chain_id = (SELECT chain_id FROM anchor_targets ORDER BY turn DESC LIMIT 1) \
     AND a.contract = (SELECT contract FROM anchor_targets ORDER BY turn DESC LIMIT 1)";

/// The update that removes a commitment's mark.
pub(super) const NO_MARK: &str =
    "chain_id = NULL, chain_tx_hash = NULL, chain_block_number = NULL, anchored_at = NULL";

/// The update that gives a commitment the mark of the send `s`.
pub(super) const MARK: &str = "chain_id = s.chain_id, chain_tx_hash = s.tx_hash, chain_block_number = s.block_number, anchored_at = s.settled_at";

/// That an `anchors` row called `a` is not void, in the words of each engine's partial index.
pub(super) fn not_void(dialect: Dialect) -> &'static str {
    dialect.pick("a.void = 0", "NOT a.void")
}

/// That a commitment is pending.
pub(super) fn is_pending(dialect: Dialect) -> String {
    format!("ves_commitments.anchored_at IS NULL AND {}", is_held(dialect, false))
}

/// That a commitment is anchored on the present target.
pub(super) fn is_anchored(dialect: Dialect) -> String {
    format!("ves_commitments.anchored_at IS NOT NULL AND {}", is_held(dialect, true))
}

/// That the send `s` holds the commitment `ves_commitments` by the row `a`: it is under way, or gave the mark.
pub(super) fn holds(dialect: Dialect) -> String {
    format!(
        "{} AND ({TO_PRESENT} OR ves_commitments.anchored_at IS NOT NULL AND s.origin = 'reported'
             AND s.chain_id = ves_commitments.chain_id AND s.tx_hash = ves_commitments.chain_tx_hash)",
        not_void(dialect)
    )
}

/// Whether a send to the present target holds the commitment `ves_commitments`. PostgreSQL's planner can't make a join of
/// its form: it would read all anchors for a few commitments.
fn is_held(dialect: Dialect, expected: bool) -> String {
    let rows = format!(
        "anchors a WHERE {TO_PRESENT} AND a.batch_id = ves_commitments.batch_id AND {}",
        not_void(dialect)
    );
    let (exists, null) = if expected { ("EXISTS", "NOT NULL") } else { ("NOT EXISTS", "NULL") };
    dialect.pick(
        format!("{exists} (SELECT 1 FROM {rows})"),
        format!("(SELECT a.send_id FROM {rows} LIMIT 1) IS {null}"),
    )
}
