//! The product agrees with the vectors of `docs/reference/proof-formats.md`, which a Python program computes without this code.
//!
//! The generator shares no code with the product.

use std::process::Command;

use bowline_records::chain::header::SignedHeader;
use bowline_records::chain::receipt::{BridgeOperation, Receipt};
use bowline_records::chain::verify_call;
use bowline_verify::approval::{Pins, verify};
use bowline_ves::{Hash, canonicalize};
use bowline_workflow::{EventPosition, Instance, Record};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

const VECTORS: &str = include_str!("../../../records/vectors/vectors.json");
const GENERATOR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../records/vectors/vectors.py");

fn generate(arguments: &[&str]) -> String {
    let output = Command::new("python3").args(["-B", GENERATOR]).args(arguments).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn deserialize_value<T: DeserializeOwned>(value: &Value) -> T {
    serde_json::from_str(&value.to_string()).unwrap()
}

fn items(list: &Value) -> &[Value] {
    list.as_array().filter(|items| !items.is_empty()).unwrap()
}

fn vectors() -> Value {
    VECTORS.parse().unwrap()
}

fn replay(vectors: &Value) {
    for history in items(&vectors["histories"]) {
        let mut request: Option<Instance> = None;
        for (number, step) in (1..).zip(items(&history["steps"])) {
            let record: Record = deserialize_value(&step["record"]);
            assert_eq!(json!(record), step["record"], "the node writes the specified form");
            let canonical = canonicalize(&step["record"].to_string()).unwrap();
            let payload = Sha256::new_with_prefix("VES_PAYLOAD_PLAIN_V1").chain_update(canonical).finalize();
            let position = EventPosition {
                version: request.as_ref().map_or(1, |request| request.version + 1),
                number,
                at: deserialize_value(&vectors["time"]),
                payload: Hash::new(payload.into()),
                bytes: 0,
            };
            let status = match &mut request {
                Some(request) => request.take(&record, position).map(|()| request.status()),
                None => Instance::begin(deserialize_value(&vectors["approval_id"]), &record, position)
                    .map(|started| request.insert(started).status()),
            };
            assert_eq!(
                json!(status.as_ref().ok()),
                step["status"],
                "{}, step {number}: {status:?}",
                history["name"]
            );
        }
    }
}

#[test]
fn checked_in_vectors_match_the_generator() {
    assert!(generate(&[]) == VECTORS, "run `python3 vectors.py > vectors.json` in crates/records/vectors");
}

#[test]
fn histories_have_the_specified_status_after_each_record() {
    replay(&vectors());
}

#[test]
fn random_histories_replay_as_specified() {
    replay(&generate(&["--random", "400"]).parse().unwrap());
}

#[test]
fn proofs_verify_and_signed_forgeries_do_not() {
    let vectors = vectors();
    let trusted =
        Pins { sequencer_keys: vec![deserialize_value(&vectors["sequencer_key"])], ..Pins::default() };
    for proof in items(&vectors["proofs"]) {
        let status = verify(&proof["file"].to_string(), &trusted).map(|proven| proven.instance.status());
        assert_eq!(json!(status.as_ref().ok()), proof["status"], "{}: {status:?}", proof["name"]);
    }
}

#[test]
fn headers_have_the_specified_layout() {
    for vector in items(&vectors()["headers"]) {
        let signed: SignedHeader = deserialize_value(&vector["bytes"]);
        let header = &signed.header;
        let fields = json!({
            "chain": header.chain.to_string(), "height": header.height, "previous": header.previous,
            "transactions_root": header.transactions_root, "receipts_root": header.receipts_root, "state_root": header.state_root,
            "schedule": header.schedule, "time_ns": header.time_ns, "epoch": header.epoch, "sequencer": Hash::new(header.sequencer.0),
            "transactions": header.transactions, "gas_used": header.gas_used,
        });
        assert_eq!(json!({ "fields": fields, "bytes": signed, "hash": header.hash() }), *vector);
        assert!(signed.verify());
    }
}

#[test]
fn receipts_have_the_specified_layout() {
    use BridgeOperation::{SendTokens, UpdateAuth, WriteData};
    for vector in items(&vectors()["receipts"]) {
        let receipt =
            Receipt::decode(&hex::decode(deserialize_value::<String>(&vector["bytes"])).unwrap()).unwrap();
        let error = receipt.outcome.as_ref().err().map(|failure| &failure.message);
        let fields = json!({
            "transaction": receipt.id.0.to_string(), "index": receipt.index, "gas_used": receipt.gas_used, "fee": receipt.fee,
            "error": error,
        });
        assert_eq!(
            json!({ "fields": fields, "bytes": hex::encode(receipt.encode()), "hash": receipt.hash() }),
            *vector
        );
        let has_each_kind = matches!(
            receipt.operations[..],
            [WriteData { .. }, SendTokens { amount: 10, .. }, UpdateAuth { .. }]
        );
        assert_eq!(has_each_kind, error.is_none());
    }
}

#[test]
fn evidence_of_calls_is_checked_as_specified() {
    for call in items(&vectors()["calls"]) {
        let error = verify_call(&call["payload"].to_string()).err();
        assert_eq!(call["valid"], error.is_none(), "{}: {error:?}", call["name"]);
    }
}
