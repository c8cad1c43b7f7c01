//! Evaluates approval conditions on running totals. A call is counted before its event states whether it
//! needs approval.
//!
//! When in doubt, a call needs approval. A request that is interrupted after it was counted stays counted
//! until it is retried or leaves the window, and no call is exempt while the window may be missing calls.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex};

use bowline_causation::calls::{CallError, CallState};
use bowline_store::StoreError;
use bowline_types::{FieldPath, Timestamp};
use bowline_workflow::call::{ApprovalRule, Ruling, Total};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::group_commit::lock;
use crate::lifecycle::CallRecord;
use crate::service::NamedActionService;
use crate::tables::actions::{StoredAction, action_id};
use crate::tables::calls;
use crate::tables::totals::{self, RunningTotalContribution, RunningTotalLimit};

const CACHED_VERSIONS_MAX: usize = 10_000;

/// For each series of a rule, the time of the action's latest call that was not added to it.
type UncountedCallTimes = HashMap<Uuid, Timestamp>;

/// A cache of the omissions of each version of an action. They never change, because no call of an earlier
/// version is sent after a change.
#[derive(Debug, Default)]
pub(crate) struct UncountedCallCache(Mutex<HashMap<Uuid, Arc<UncountedCallTimes>>>);

impl NamedActionService {
    /// What a call adds to the totals of its action's rule; `None` if the rule has no totals.
    pub(crate) fn contribution(
        &self,
        action: &StoredAction,
        call_id: Uuid,
        arguments: &Value,
    ) -> Result<Option<RunningTotalContribution>, StoreError> {
        let mut series = BTreeSet::new();
        let mut amounts = BTreeMap::new();
        for total in totals_of(action)? {
            series.insert(self.series_id(action, &total)?);
            if let Some(total_id) = self.total_id(action, &total, arguments)?
                && let Some(amount) = total.amount(arguments)
            {
                amounts.insert(total_id, amount.to_string());
            }
        }
        if series.is_empty() {
            return Ok(None);
        }
        let entry_id = self.hasher.hash("entry", &json!([call_id, amounts]))?;
        Ok(Some(RunningTotalContribution { entry_id, series, amounts, is_counted: true }))
    }

    /// Counts a call if it needs no approval. Otherwise it returns the reason, and counts nothing.
    pub(crate) async fn count_if_exempt(
        &self,
        action: &StoredAction,
        contribution: &RunningTotalContribution,
        arguments: &Value,
    ) -> Result<Option<String>, StoreError> {
        let now = self.now();
        let reason = match ruling_of(action, arguments) {
            Ruling::Exempt => {
                return totals::add_to_totals(&self.engine, contribution.clone(), now).await.map(|()| None);
            }
            Ruling::Required(reason) => return Ok(Some(reason)),
            Ruling::DependsOnTotals(reason) => reason,
        };
        let omissions = self.omissions(action, &contribution.series).await?;
        let mut limits = Vec::new();
        for condition in totals_of(action)? {
            let invalid =
                || StoreError::damaged_row("named_actions", action_id(action.tenant_id, &action.name));
            let window_secs = condition.window_secs().ok_or_else(invalid)?;
            let since = Timestamp::from_micros(now.micros() - i64::from(window_secs) * 1_000_000);
            let within = &condition.within;
            if self.engine.continuity().restored_at().is_some_and(|at| at >= since) {
                return Ok(Some(format!(
                    "The total cannot be checked: a restore may have lost calls of the last {within}. This ends {within} after the restore."
                )));
            }
            if omissions.get(&self.series_id(action, &condition)?).is_some_and(|at| *at >= since) {
                return Ok(Some(format!(
                    "The total cannot be checked: it lacks calls of the last {within}, which were made before the rule changed."
                )));
            }
            let total_id = self.total_id(action, &condition, arguments)?.ok_or_else(invalid)?;
            limits.push(RunningTotalLimit { total_id, since, condition });
        }
        let is_counted =
            totals::add_if_within_limits(&self.engine, contribution.clone(), limits, now).await?;
        Ok((!is_counted).then_some(reason))
    }

    /// Requeues a call. A failed call was removed from its totals, so it must pass their limits again unless
    /// a person approved it.
    pub(crate) async fn requeue(&self, action: &StoredAction, id: Uuid) -> Result<CallRecord, CallError> {
        loop {
            let before = self.load_for_update(action.tenant_id, id).await?;
            let mut call = before.clone();
            call.retry(self.now()).map_err(|problem| CallError::invalid("id", problem))?;
            if before.state == CallState::Failed
                && !before.requires_approval
                && let Some(contribution) = &before.contribution
                // An erased call is cancelled when it is dispatched.
                && let Some(requested) = self.load_request_event(&before).await?.payload
                && let Some(reason) =
                    self.count_if_exempt(action, contribution, &Value::Object(requested.arguments)).await?
            {
                let problem = format!("it now needs approval, so call again with a new key. {reason}");
                return Err(CallError::invalid("id", problem));
            }
            // If a concurrent change removes the call from its totals again, this compare-and-swap fails too.
            if let Some(saved) = self.replace(&before, call).await? {
                return Ok(saved);
            }
        }
    }

    /// The ID of a series. It depends only on the action's name and the `total` and `per` fields, so the sums
    /// survive other edits, and even a deletion.
    fn series_id(&self, action: &StoredAction, total: &Total) -> Result<Uuid, StoreError> {
        let groups: BTreeSet<_> = total.per.iter().map(|field| path_segments(field)).collect();
        self.hasher
            .hash("series", &json!([action.tenant_id, action.name, path_segments(&total.total), groups]))
    }

    /// The ID of the total that these arguments add to; `None` if a value of `per` is missing.
    fn total_id(
        &self,
        action: &StoredAction,
        total: &Total,
        arguments: &Value,
    ) -> Result<Option<Uuid>, StoreError> {
        let values =
            total.per.iter().map(|field| Some((path_segments(field), Total::group_value(field, arguments)?)));
        let Some(values) = values.collect::<Option<BTreeSet<_>>>() else { return Ok(None) };
        self.hasher.hash("total", &json!([self.series_id(action, total)?, values])).map(Some)
    }

    /// Finds the calls that are missing from each series. All calls of one version have the same series, so
    /// it is enough to check the latest call of each version.
    async fn omissions(
        &self,
        action: &StoredAction,
        series: &BTreeSet<Uuid>,
    ) -> Result<Arc<UncountedCallTimes>, StoreError> {
        let known = lock(&self.known_omissions.0).get(&action.version_id).cloned();
        if let Some(known) = known {
            return Ok(known);
        }
        let mut omissions = UncountedCallTimes::new();
        for call in
            calls::latest_of_each_version(&self.engine, action_id(action.tenant_id, &action.name)).await?
        {
            let counted = call.record.and_then(|record| record.contribution).map(|added| added.series);
            for omitted in series.difference(&counted.unwrap_or_default()) {
                let latest = omissions.entry(*omitted).or_insert(call.created_at);
                *latest = call.created_at.max(*latest);
            }
        }
        let omissions = Arc::new(omissions);
        let mut known = lock(&self.known_omissions.0);
        if known.len() >= CACHED_VERSIONS_MAX {
            known.clear();
        }
        known.insert(action.version_id, Arc::clone(&omissions));
        Ok(omissions)
    }
}

pub(crate) fn ruling_of(action: &StoredAction, arguments: &Value) -> Ruling {
    action.definition.approval.as_ref().map_or(Ruling::Exempt, |rule| rule.ruling(arguments))
}

fn totals_of(action: &StoredAction) -> Result<Vec<Total>, StoreError> {
    let totals = action.definition.approval.as_ref().map(ApprovalRule::totals);
    Ok(totals.transpose().map_err(StoreError::damaged)?.unwrap_or_default())
}

/// Splits a field path into segments, which are the same for both path syntaxes.
fn path_segments(field: &str) -> Vec<String> {
    FieldPath::new(field).steps().map(String::from).collect()
}
