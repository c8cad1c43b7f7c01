//! `bowline verify proof FILE`: whether a leaf is under a Merkle root, and with `--event` whether it is the event's
//! leaf.
//!
//! A proof that brings its own root shows only that it is consistent; `--root` is what a person knows from a
//! commitment, an export or a chain. Without the event nothing is proven of one: inner nodes and the leaves of padding lead
//! to the root, too.

use std::path::PathBuf;

use bowline_types::{BatchId, EventId, StoreId, StreamId, TenantId};
use bowline_ves::{AgentPublicKey, Hash, InclusionProof, leaf_hash, state_root, tree_depth};
use clap::Args;
use serde::Deserialize;
use serde_json::json;

use super::pins::{SUCCESSIONS_HELP, trusted_keys};
use super::{EventFile, describe_erasure, read_document};
use crate::terminal::context::Context;
use crate::terminal::exit::{Exit, Failure, Outcome};
use crate::terminal::output;

/// `bowline verify proof`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  \
                        bowline commitments proof 17 --out proof.json\n  \
                        bowline events show EVENT_ID --output json > event.json\n  \
                        bowline verify proof proof.json --event event.json --root HEX")]
pub(crate) struct Options {
    /// The proof's JSON; `-` is standard input
    file: PathBuf,
    /// The trusted Merkle root
    #[arg(long, value_name = "HEX", value_parser = Hash::parse_hex)]
    root: Option<Hash>,
    /// The event's JSON: also check that the leaf is this event's
    #[arg(long, value_name = "FILE")]
    event: Option<PathBuf>,
    /// A trusted sequencer key, to verify an erased event's erasure; may be repeated
    #[arg(long, value_name = "HEX", requires = "event", value_parser = AgentPublicKey::parse_hex)]
    sequencer_key: Vec<AgentPublicKey>,
    #[arg(long, value_name = "FILE", requires = "sequencer_key", help = SUCCESSIONS_HELP)]
    successions: Option<PathBuf>,
}

/// The result for a path without an event.
const UNPROVEN: &str = "the path leads to the root, but no event was verified: pass one with --event";

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ProofFile {
    sequence_number: Option<u64>,
    merkle_root: Option<Hash>,
    leaf_hash: Hash,
    leaf_index: u64,
    proof_path: Vec<Hash>,
    directions: Option<Vec<bool>>,
    tenant_id: Option<TenantId>,
    store_id: Option<StoreId>,
    event_id: Option<EventId>,
    batch_id: Option<BatchId>,
    leaf_count: Option<u32>,
    sequence_start: Option<u64>,
    sequence_end: Option<u64>,
    prev_state_root: Option<Hash>,
    new_state_root: Option<Hash>,
}

pub(super) fn run(context: &Context, options: Options) -> Outcome {
    let text = read_document(&options.file)?;
    let proof: ProofFile = serde_json::from_str(&text).map_err(|error| {
        Failure::usage(format!("{} is not a proof: {error}", options.file.display()))
            .next("get one with `bowline commitments proof SEQ --out FILE`")
    })?;
    let root = options
        .root
        .or(proof.merkle_root)
        .ok_or_else(|| Failure::usage("the proof has no merkle_root").next("pass the root with --root"))?;
    proof.check(&root)?;
    let (mut unproven, mut erasure) = (Vec::new(), None);
    if let Some(path) = &options.event {
        let trusted = trusted_keys(&options.sequencer_key, options.successions.as_deref())?;
        let event = EventFile::read(path, &trusted)?;
        proof.check_event(&event)?;
        erasure = event.erasure;
        // The leaf does not bind the time of the receipt.
        unproven = event.unproven;
        unproven.push("sequenced_at".to_owned());
        unproven.extend(proof.unproven().map(str::to_owned));
    }
    let root_given = options.root.is_some();
    let event_checked = options.event.is_some();
    if context.is_json() {
        let answer = json!({
            "valid": true, "path_valid": true, "merkle_root": root, "leaf_hash": proof.leaf_hash, "leaf_index": proof.leaf_index,
            "sequence_number": proof.sequence_number, "root_given": root_given, "event_checked": event_checked,
            "unproven": unproven, "erasure": erasure,
        });
        output::line(&answer.to_string())?;
    } else {
        let number = proof.sequence_number.map_or_else(|| "-".to_owned(), |number| number.to_string());
        output::fields([
            ("sequence number", number),
            ("leaf", proof.leaf_hash.to_string()),
            ("leaf index", format!("{} of a tree of depth {}", proof.leaf_index, proof.proof_path.len())),
            (
                "merkle root",
                format!("{root} ({})", if root_given { "given by you" } else { "from the proof" }),
            ),
            ("event", if event_checked { "the leaf is this event's" } else { "not given" }.to_owned()),
            (
                "not proven",
                if event_checked { unproven.join(", ") } else { "any event's inclusion".to_owned() },
            ),
        ])?;
        if let Some(erasure) = &erasure {
            output::line(&describe_erasure(erasure))?;
        }
        if !event_checked {
            output::line(UNPROVEN)?;
        }
        output::line("the proof is valid")?;
    }
    if !root_given {
        output::talk("note: the root came with the proof; pass a trusted root with --root");
    }
    Ok(Exit::Done)
}

impl ProofFile {
    fn check(&self, root: &Hash) -> Result<(), Failure> {
        if let Some(told) = self.merkle_root.filter(|told| told != root) {
            return Err(Failure::no(format!("the proof is for root {told}, not for {root}"))
                .next("see which commitment has the root with `bowline commitments list --all`"));
        }
        let path = self.proof_path.clone();
        let proof = InclusionProof { leaf_hash: self.leaf_hash, leaf_index: self.leaf_index, path };
        proof.verify(root).map_err(|error| Failure::no(format!("the proof is invalid: {error}")))?;
        if self.directions.as_ref().is_some_and(|directions| *directions != proof.directions()) {
            return Err(Failure::no("the proof's directions do not match its leaf index"));
        }
        self.check_range()?;
        self.check_state_root(root)
    }

    /// Whether number, range, count and path belong together, as far as the file gives them.
    fn check_range(&self) -> Result<(), Failure> {
        let differ = |what: &str| Err(Failure::no(format!("the proof contradicts itself in {what}")));
        let count = self.leaf_count.map(u64::from);
        if count.is_some_and(|count| {
            self.leaf_index >= count || tree_depth(count) as usize != self.proof_path.len()
        }) {
            return differ("leaf_count");
        }
        if let (Some(start), Some(number)) = (self.sequence_start, self.sequence_number)
            && start.checked_add(self.leaf_index) != Some(number)
        {
            return differ("sequence_start");
        }
        if let (Some(start), Some(end), Some(count)) = (self.sequence_start, self.sequence_end, count)
            && start.checked_add(count) != end.checked_add(1)
        {
            return differ("sequence_end");
        }
        Ok(())
    }

    /// Whether the new state root is that of the other members, if the file gives all of them.
    fn check_state_root(&self, root: &Hash) -> Result<(), Failure> {
        let (Some(tenant_id), Some(store_id), Some(start), Some(end)) =
            (self.tenant_id, self.store_id, self.sequence_start, self.sequence_end)
        else {
            return Ok(());
        };
        let (Some(count), Some(prev), Some(new)) =
            (self.leaf_count, self.prev_state_root, self.new_state_root)
        else {
            return Ok(());
        };
        if state_root(StreamId::new(tenant_id, store_id), &prev, root, start, end, count) == new {
            return Ok(());
        }
        Err(Failure::no("the proof contradicts itself in new_state_root"))
    }

    /// Members that the leaf and the Merkle root leave open: they name the commitment, its end and its place in the chain.
    fn unproven(&self) -> impl Iterator<Item = &'static str> {
        let given = [
            ("batch_id", self.batch_id.is_some()),
            ("leaf_count", self.leaf_count.is_some()),
            ("sequence_end", self.sequence_end.is_some()),
            ("prev_state_root", self.prev_state_root.is_some()),
            ("new_state_root", self.new_state_root.is_some()),
        ];
        given.into_iter().filter(|(_, is_given)| *is_given).map(|(name, _)| name)
    }

    /// Whether the leaf is that of the event at the proof's sequence number.
    fn check_event(&self, event: &EventFile) -> Result<(), Failure> {
        let envelope = &event.envelope;
        let number = self.sequence_number.or(event.sequence_number).ok_or_else(|| {
            Failure::usage(
                "neither the proof nor the event has a sequence_number, and the leaf depends on it",
            )
        })?;
        let differs = |what: &str| Err(Failure::no(format!("proof and event differ in {what}")));
        if event.sequence_number.is_some_and(|found| found != number) {
            return differs("their sequence number");
        }
        if self.sequence_start.is_some_and(|start| start.checked_add(self.leaf_index) != Some(number)) {
            return differs("their offset from sequence_start");
        }
        if self.event_id.is_some_and(|id| id != envelope.event_id) {
            return differs("their event id");
        }
        let StreamId { tenant_id, store_id } = envelope.stream;
        if self.tenant_id.is_some_and(|id| id != tenant_id) || self.store_id.is_some_and(|id| id != store_id)
        {
            return differs("their stream");
        }
        let leaf = leaf_hash(envelope.stream, number, &event.signing_hash, &envelope.agent_signature);
        if leaf != self.leaf_hash {
            return Err(Failure::no(format!(
                "the leaf is not this event's: the event at {number} has leaf {leaf}, the proof is for {}",
                self.leaf_hash
            )));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bowline_ves::Tree;

    use super::*;

    fn proof(index: u64) -> (ProofFile, Hash) {
        let tree = Tree::new((0..5).map(|n| Hash::new([n; 32])).collect());
        let made = tree.path(index).unwrap();
        let text = json!({
            "leaf_hash": made.leaf_hash.to_string(), "leaf_index": index, "merkle_root": tree.root().to_string(),
            "proof_path": made.path.iter().map(Hash::to_string).collect::<Vec<_>>(),
            "directions": made.directions(), "sequence_number": index + 1,
        });
        (serde_json::from_value(text).unwrap(), tree.root())
    }

    #[test]
    fn a_proof_holds_for_its_root_and_position_alone() {
        let (mut file, root) = proof(4);
        file.check(&root).unwrap();
        assert!(file.check(&Hash::ZERO).unwrap_err().cause.contains("is for root"));
        file.leaf_index = 3;
        assert_eq!(file.check(&root).unwrap_err().exit, Exit::No);
    }

    #[test]
    fn directions_that_contradict_the_index_are_refused() {
        let (mut file, root) = proof(2);
        file.directions = Some(vec![false, false, true]);
        assert!(file.check(&root).unwrap_err().cause.contains("directions"));
    }
}
