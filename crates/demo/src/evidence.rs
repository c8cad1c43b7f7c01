//! Commits, proves, exports and verifies events, and shows that tampering is detected, using only the client
//! API.
//!
//! Every check is computed locally from the raw bytes. The node's own claims are not trusted.

use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};

use bowline_client::answers::{Head, Proof};
use bowline_client::{Call, Client};
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode};
use bowline_terminal::progress;
use bowline_types::StreamId;
use bowline_ves::{
    Commitment, Envelope, ExportError, ExportReport, Hash, InclusionProof, TrustedKeys, event_signing_hash,
    leaf_hash, verify_export,
};
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

/// The demo's result.
#[derive(Debug)]
pub(super) struct DemoEvidence {
    pub(super) head: u64,
    pub(super) merkle_root: String,
    pub(super) state_root: String,
    pub(super) proved_sequence: u64,
    pub(super) export: String,
    /// The verifier's report on the export.
    #[cfg_attr(not(feature = "subsystems"), expect(dead_code, reason = "only `--anchor` reads it"))]
    pub(super) verified: ExportReport,
    pub(super) tampered_sequence: u64,
    /// The verification error for the tampered copy.
    pub(super) tamper_error: String,
}

#[derive(Deserialize)]
struct RawEventPage {
    events: Vec<Box<RawValue>>,
}

pub(super) async fn gather(
    context: &CommandContext,
    client: &Client,
    stream: StreamId,
    data: &Path,
    events: u64,
) -> Result<DemoEvidence, CommandError> {
    if events == 0 {
        return Err(CommandError::negative_result("no event was accepted, so there is nothing to prove"));
    }
    let head: Head = client.json(&Call::get(&["api", "v1", "ves", "head"]).stream(stream)).await?;
    let commitment = commit(client, stream).await?;
    // Pick an event near the middle, so that its Merkle path has both left and right siblings.
    let proved_sequence = commitment.sequence_start + u64::from(commitment.leaf_count) * 2 / 3;
    prove(client, stream, &commitment, proved_sequence).await?;
    let export = export(context, client, stream, data, head.head_sequence).await?;
    let verified = verify(context, &export, head.head_sequence)?.map_err(|error| {
        CommandError::new(
            CommandExitCode::No,
            format!("the export failed verification, which is a bug: {error}"),
        )
    })?;
    let tampered_sequence = head.head_sequence.div_ceil(2);
    let caught = tamper(context, &export, tampered_sequence, head.head_sequence)?;
    Ok(DemoEvidence {
        head: head.head_sequence,
        merkle_root: commitment.merkle_root.to_string(),
        state_root: commitment.new_state_root.to_string(),
        proved_sequence,
        export: export.display().to_string(),
        verified,
        tampered_sequence,
        tamper_error: caught,
    })
}

/// Commits all events, and returns the last commitment, which the proof is checked against.
async fn commit(client: &Client, stream: StreamId) -> Result<Commitment, CommandError> {
    let body = json!({ "tenant_id": stream.tenant_id, "store_id": stream.store_id });
    let call = Call::post(&["api", "v1", "ves", "commitments"], &body)?;
    let text = client.text(&call).await?;
    Commitment::from_json(&text)
        .map_err(|error| CommandError::new(CommandExitCode::Unreachable, error.to_string()))
}

/// Fetches an inclusion proof and verifies it locally, starting from the event's raw bytes.
async fn prove(
    client: &Client,
    stream: StreamId,
    commitment: &Commitment,
    sequence_number: u64,
) -> Result<(), CommandError> {
    let wrong = |problem: String| {
        CommandError::negative_result(format!("the proof of event {sequence_number}: {problem}"))
    };
    let call = Call::get(&["api", "v1", "ves", "proofs", &sequence_number.to_string()]).stream(stream);
    let answer: Proof = client.json(&call).await?;
    let call = Call::get(&["api", "v1", "ves", "events"]).stream(stream);
    let call = call.query("from", Some(sequence_number)).query("limit", Some(1));
    let page: RawEventPage = client.json(&call).await?;
    let event = page.events.first().ok_or_else(|| wrong("the event was not found".to_owned()))?;
    let envelope = Envelope::parse(event.get()).map_err(|malformed| wrong(malformed.to_string()))?;
    let leaf = leaf_hash(stream, sequence_number, &event_signing_hash(&envelope), &envelope.agent_signature);
    let path = answer.proof_path.iter().map(|text| Hash::parse_hex(text)).collect::<Result<_, _>>();
    let path = path.map_err(|error| wrong(error.to_string()))?;
    let proof = InclusionProof { leaf_hash: leaf, leaf_index: answer.leaf_index, path };
    proof.verify(&commitment.merkle_root).map_err(|error| wrong(error.to_string()))
}

async fn export(
    context: &CommandContext,
    client: &Client,
    stream: StreamId,
    data: &Path,
    head: u64,
) -> Result<PathBuf, CommandError> {
    let path = data.join(format!("{}-1-{head}.bowline.ndjson", stream.store_id));
    let to_failure = |error: std::io::Error| CommandError::usage(format!("{}: {error}", path.display()));
    let mut file = File::create(&path).map_err(to_failure)?;
    let bar = progress::bytes(context.quiet(), None);
    bar.set_message("exporting");
    let mut incoming = client.open(&Call::get(&["api", "v1", "ves", "export"]).stream(stream)).await?;
    while let Some(chunk) = incoming.chunk().await? {
        file.write_all(&chunk).map_err(to_failure)?;
    }
    bar.finish_and_clear();
    Ok(path)
}

fn verify(
    context: &CommandContext,
    path: &Path,
    events: u64,
) -> Result<Result<ExportReport, ExportError>, CommandError> {
    let file =
        File::open(path).map_err(|error| CommandError::usage(format!("{}: {error}", path.display())))?;
    let bar = progress::count(context.quiet(), Some(events));
    bar.set_message("verifying offline");
    let verified = verify_export(BufReader::new(file), &TrustedKeys::default(), |_| bar.inc(1));
    bar.finish_and_clear();
    Ok(verified)
}

/// Changes one character of one event's payload in a copy of the export, and returns the verifier's error.
fn tamper(
    context: &CommandContext,
    export: &Path,
    sequence_number: u64,
    events: u64,
) -> Result<String, CommandError> {
    let copy = export.with_extension("tampered.ndjson");
    let to_failure = |error: std::io::Error| CommandError::usage(format!("{}: {error}", copy.display()));
    let original = BufReader::new(File::open(export).map_err(to_failure)?);
    let mut changed = BufWriter::new(File::create(&copy).map_err(to_failure)?);
    let mark = format!("\"sequence_number\":{sequence_number},");
    let mut done = false;
    for line in original.lines() {
        let line = line.map_err(to_failure)?;
        let other = if done || !line.contains(&mark) { None } else { tamper_with_line(&line) };
        done |= other.is_some();
        writeln!(changed, "{}", other.unwrap_or(line)).map_err(to_failure)?;
    }
    changed.flush().map_err(to_failure)?;
    match verify(context, &copy, events)? {
        Err(error) if done => Ok(error.to_string()),
        Err(error) => Err(CommandError::negative_result(format!(
            "the copy was not changed and does not verify: {error}"
        ))),
        Ok(_) => Err(CommandError::negative_result(format!(
            "event {sequence_number} was changed, and the verifier did not notice"
        ))),
    }
}

/// Returns the line with the first letter or digit of its payload changed.
fn tamper_with_line(line: &str) -> Option<String> {
    let start = line.find("\"payload\":")? + "\"payload\":".len();
    let rest = line.get(start..)?;
    let offset = rest.find(|char: char| char.is_ascii_alphanumeric())?;
    let at = start + offset;
    let old = line.get(at..=at)?;
    let new = if old == "1" { "2" } else { "1" };
    // Replacing a character inside a string or a number keeps the JSON valid, unlike one in a literal such as
    // `true`.
    let new = if old.chars().all(|char| char.is_ascii_digit()) { new } else { "X" };
    Some(format!("{}{new}{}", line.get(..at)?, line.get(at + 1..)?))
}
