//! The indexer's health checks: whether indexing is up to date, and whether the RPC endpoints respond.
//!
//! Each check is a pure function of [`IndexerFacts`], which is gathered elsewhere. Chains indexed by a
//! process that was not queried are assessed from their stored checkpoints, which advance even when blocks
//! contain no logs.

use bowline_evm::EndpointState;
use bowline_runtime::{BreakerState, CheckFinding, Fact, HealthCheck};
use bowline_store::SourceFacts;
use bowline_types::Timestamp;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::ChainIndexingState;

/// The input to the indexer's checks.
#[derive(Debug, Clone)]
pub struct IndexerFacts {
    /// Each chain, as reported by the indexer's status.
    pub chains: Fact<Vec<IndexedChainFacts>>,
    /// The chains' checkpoints.
    pub sources: Fact<Vec<SourceFacts>>,
    /// The current local time.
    pub now: Timestamp,
}

/// The fields of a chain's status that the checks read.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct IndexedChainFacts {
    /// The EIP-155 chain ID.
    #[serde(alias = "id")]
    pub chain_id: u64,
    /// Its name.
    #[serde(default)]
    pub name: String,
    /// The indexer's state, or `None` if another process indexes the chain.
    #[serde(default, deserialize_with = "deserialize_local_state")]
    pub state: Option<ChainIndexingState>,
    /// The number of eligible blocks that are not indexed yet.
    #[serde(default)]
    pub lag_blocks: Option<u64>,
    /// Its endpoints.
    #[serde(default)]
    pub endpoints: Vec<EndpointState>,
    /// The last error.
    #[serde(default)]
    pub last_error: Option<String>,
    /// Whether it is indexed without confirmations only because no depth is configured.
    #[serde(default)]
    pub lacks_confirmations: bool,
}

/// Deserializes the state of a chain that the queried process indexes. Other chains are reported as
/// `elsewhere`, which becomes `None`.
fn deserialize_local_state<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<ChainIndexingState>, D::Error> {
    Ok(serde_json::from_value(Value::deserialize(deserializer)?).ok())
}

/// Every check of the indexer.
pub const CHECKS: &[HealthCheck<IndexerFacts>] = &[
    HealthCheck { name: "indexer_lag", about: "chain indexing is up to date", evaluate: check_lag },
    HealthCheck {
        name: "indexer_endpoints",
        about: "RPC endpoints are responding",
        evaluate: check_endpoints,
    },
];

/// The checks' thresholds, with the unit in the name.
pub(crate) mod threshold {
    /// Maximum acceptable lag, in blocks.
    pub(super) const LAG_BLOCKS: u64 = 100;
    /// Time without checkpoint progress after which the check warns.
    pub(super) const NO_PROGRESS_WARN_SECS: i64 = 120;
    /// Time without checkpoint progress after which the check fails.
    pub(crate) const NO_PROGRESS_FAIL_SECS: i64 = 3_600;
}

const RESTART_HINT: &str = "bowline doctor --check indexer_endpoints; if they are healthy: docker compose restart ponder-indexers (systemctl \
 restart bowline-ponder-indexers), which resumes from the checkpoint; if you removed a chain on purpose, add its ID to \
 INDEXER_RETIRED_CHAINS";

const STALLED_HINT: &str = "fix the cause; the indexer resumes automatically (for endpoint status: bowline doctor --check indexer_endpoints)";

fn check_lag(facts: &IndexerFacts) -> CheckFinding {
    let sources = match &facts.sources {
        Ok(sources) => sources,
        Err(reason) => return CheckFinding::skipped(reason.clone()),
    };
    let chains = match &facts.chains {
        // With no status from the process and no checkpoints, there is nothing to assess.
        Err(reason) if sources.is_empty() => return CheckFinding::skipped(reason.clone()),
        chains => chains.as_deref().unwrap_or_default(),
    };
    if sources.is_empty() && chains.is_empty() {
        return CheckFinding::not_applicable("no chain is indexed");
    }
    let still = |source: &SourceFacts| (facts.now.micros() - source.updated_at.micros()) / 1_000_000;
    let oldest = sources.iter().map(still).max().unwrap_or(0);
    let behind = chains.iter().filter_map(|chain| chain.lag_blocks).max().unwrap_or(0);
    let stopped = chains.iter().find_map(|chain| {
        let cause = chain.last_error.as_deref().unwrap_or("no reason was reported");
        (chain.state == Some(ChainIndexingState::Away))
            .then(|| format!("chain {} is stalled: {cause}", chain.chain_id))
    });
    let finding = if let Some(cause) = stopped {
        CheckFinding::fail(cause, STALLED_HINT)
    } else if oldest >= threshold::NO_PROGRESS_FAIL_SECS {
        CheckFinding::fail("indexing of a chain has not advanced for an hour", RESTART_HINT)
    } else if oldest >= threshold::NO_PROGRESS_WARN_SECS {
        CheckFinding::warn("indexing of a chain has not advanced for minutes", RESTART_HINT)
    } else if behind > threshold::LAG_BLOCKS {
        CheckFinding::warn(
            "a chain is behind",
            "wait for it to catch up (bowline indexer status shows an estimate), or configure a faster endpoint",
        )
    } else if let Some(chain) = chains.iter().find(|chain| chain.lacks_confirmations) {
        CheckFinding::warn(
            format!(
                "chain {} is indexed with 0 confirmations, so triggers fire for blocks that a reorg removes",
                chain.chain_id
            ),
            "set the chain's `confirmations` to the depth of its deepest reorg, or set `finalized: true`",
        )
    } else {
        CheckFinding::ok("chain indexing is up to date")
    };
    let finding = finding
        .with_threshold_evidence("blocks behind, at most", behind, threshold::LAG_BLOCKS)
        .with_threshold_evidence(
            "seconds since a checkpoint advanced",
            oldest,
            threshold::NO_PROGRESS_WARN_SECS,
        );
    sources.iter().fold(finding, |finding, source| {
        let block = source.block.map_or_else(|| "no block yet".to_owned(), |block| format!("block {block}"));
        finding
            .with_evidence(format!("chain {}", source.chain_id), format!("{block}, {} s ago", still(source)))
    })
}

fn check_endpoints(facts: &IndexerFacts) -> CheckFinding {
    let chains = match &facts.chains {
        Ok(chains) => chains,
        Err(reason) => return CheckFinding::skipped(reason.clone()),
    };
    if chains.is_empty() {
        return CheckFinding::not_applicable("no chain is indexed");
    }
    let local_chains: Vec<&IndexedChainFacts> =
        chains.iter().filter(|chain| !chain.endpoints.is_empty()).collect();
    if local_chains.is_empty() {
        return CheckFinding::skipped(
            "the queried process indexes no chain: specify the indexer's address with --listener indexer=URL or INDEXER_STATUS_URL",
        );
    }
    let is_unreachable = |endpoint: &&EndpointState| endpoint.breaker == BreakerState::Open;
    let unreachable_count =
        local_chains.iter().flat_map(|chain| chain.endpoints.iter().filter(is_unreachable)).count();
    let cut_off = local_chains.iter().find(|chain| chain.endpoints.iter().all(|one| is_unreachable(&one)));
    let fix = "check <NET>_RPC_URL and the endpoints' limits, or add an endpoint; the indexer resumes automatically";
    let finding = match cut_off {
        Some(chain) => {
            let error = chain.last_error.as_deref().unwrap_or("it does not respond");
            CheckFinding::fail(format!("no endpoint of chain {} responds: {error}", chain.chain_id), fix)
        }
        None if unreachable_count > 0 => {
            CheckFinding::warn("some endpoints are unavailable; others are being used instead", fix)
        }
        None => CheckFinding::ok("RPC endpoints are responding"),
    };
    let finding = finding.with_threshold_evidence("unavailable endpoints", unreachable_count, 1);
    local_chains
        .iter()
        .flat_map(|chain| chain.endpoints.iter().filter(is_unreachable))
        .fold(finding, |finding, endpoint| {
            finding.with_evidence(endpoint.name.clone(), endpoint.breaker.as_str())
        })
}

#[cfg(test)]
mod tests {
    use bowline_runtime::CheckStatus;

    use super::*;

    const NOW: i64 = 1_700_000_000_000_000;

    fn ago(secs: i64) -> Timestamp {
        Timestamp::from_micros(NOW - secs * 1_000_000)
    }

    fn endpoint(name: &str, breaker: BreakerState) -> EndpointState {
        EndpointState { name: name.to_owned(), breaker }
    }

    fn facts(still_secs: i64, lag_blocks: u64, breakers: [BreakerState; 2]) -> IndexerFacts {
        let chain = IndexedChainFacts {
            chain_id: 84_532,
            name: "Base Sepolia".to_owned(),
            state: Some(ChainIndexingState::Live),
            lag_blocks: Some(lag_blocks),
            endpoints: vec![endpoint("a:443", breakers[0]), endpoint("b:443", breakers[1])],
            last_error: Some("HTTP 429".to_owned()),
            lacks_confirmations: false,
        };
        let source =
            SourceFacts { chain_id: 84_532, block: Some(7), generation: 0, updated_at: ago(still_secs) };
        IndexerFacts { chains: Ok(vec![chain]), sources: Ok(vec![source]), now: ago(0) }
    }

    fn check_statuses(facts: &IndexerFacts) -> Vec<CheckStatus> {
        CHECKS.iter().map(|check| check.run(facts).finding.status).collect()
    }

    #[test]
    fn each_problem_triggers_only_its_own_check() {
        let well = [BreakerState::Closed; 2];
        assert_eq!(check_statuses(&facts(119, 100, well)), [CheckStatus::Ok, CheckStatus::Ok]);
        assert_eq!(check_statuses(&facts(120, 0, well)), [CheckStatus::Warn, CheckStatus::Ok]);
        assert_eq!(check_statuses(&facts(3_600, 0, well)), [CheckStatus::Fail, CheckStatus::Ok]);
        assert_eq!(check_statuses(&facts(0, 101, well)), [CheckStatus::Warn, CheckStatus::Ok]);
        assert_eq!(
            check_statuses(&facts(0, 0, [BreakerState::Open, BreakerState::Closed])),
            [CheckStatus::Ok, CheckStatus::Warn]
        );
        assert_eq!(
            check_statuses(&facts(0, 0, [BreakerState::Open; 2])),
            [CheckStatus::Ok, CheckStatus::Fail]
        );
        let cut_off = (CHECKS[1].evaluate)(&facts(0, 0, [BreakerState::Open; 2]));
        assert!(cut_off.cause.contains("84532") && cut_off.cause.contains("HTTP 429"), "{}", cut_off.cause);
    }

    #[test]
    fn chain_without_a_confirmation_depth_is_named() {
        let mut unconfirmed = facts(0, 0, [BreakerState::Closed; 2]);
        unconfirmed.chains.as_mut().unwrap()[0].lacks_confirmations = true;
        let finding = (CHECKS[0].evaluate)(&unconfirmed);
        assert_eq!(finding.status, CheckStatus::Warn);
        assert!(finding.cause.contains("chain 84532 is indexed with 0 confirmations"), "{}", finding.cause);
    }

    #[test]
    fn stalled_chain_fails_immediately_with_its_cause() {
        let mut stopped = facts(0, 0, [BreakerState::Closed; 2]);
        let chain = &mut stopped.chains.as_mut().unwrap()[0];
        chain.state = Some(ChainIndexingState::Away);
        chain.last_error = Some("the indexer's key is revoked".to_owned());
        let finding = (CHECKS[0].evaluate)(&stopped);
        assert_eq!(finding.status, CheckStatus::Fail);
        assert!(
            finding.cause.contains("84532") && finding.cause.contains("key is revoked"),
            "{}",
            finding.cause
        );
    }

    #[test]
    fn chain_indexed_elsewhere_skips_the_endpoint_check() {
        let reported =
            serde_json::json!([{ "chain_id": 1, "state": "elsewhere" }, { "id": 2, "state": "away" }]);
        let chains: Vec<IndexedChainFacts> = serde_json::from_value(reported).unwrap();
        assert_eq!([chains[0].state, chains[1].state], [None, Some(ChainIndexingState::Away)]);
        let facts =
            IndexerFacts { chains: Ok(chains[..1].to_vec()), ..facts(0, 0, [BreakerState::Closed; 2]) };
        assert_eq!(check_statuses(&facts), [CheckStatus::Ok, CheckStatus::Skipped]);
    }

    #[test]
    fn checks_are_skipped_when_nothing_is_indexed() {
        let nothing = IndexerFacts { chains: Ok(Vec::new()), sources: Ok(Vec::new()), now: ago(0) };
        assert_eq!(check_statuses(&nothing), [CheckStatus::Skipped, CheckStatus::Skipped]);
        let no_response = "no answer".to_owned();
        let unseen =
            IndexerFacts { chains: Err(no_response.clone()), sources: Err(no_response), now: ago(0) };
        assert_eq!(check_statuses(&unseen), [CheckStatus::Skipped, CheckStatus::Skipped]);
    }

    #[test]
    fn stalled_checkpoint_is_detected_without_process_status() {
        let facts =
            IndexerFacts { chains: Err("no answer".to_owned()), ..facts(4_000, 0, [BreakerState::Open; 2]) };
        assert_eq!(check_statuses(&facts), [CheckStatus::Fail, CheckStatus::Skipped]);
    }
}
