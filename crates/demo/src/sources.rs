//! The sources of the demo's events: a recording of a real Casper network, the commits of the current git
//! repository, or any JSON Lines file.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use std::process::Command;

use bowline_commands::event_log::append::lines::{PayloadLineDefaults, parse_line};
use bowline_files::decoding_reader;
use bowline_terminal::exit::CommandError;
use bowline_terminal::output;
use bowline_types::json_value;
use bowline_ves::canonicalize;
use flate2::read::GzDecoder;
use serde_json::{Value, json};

/// The event stream of a real one-validator network, as its SSE endpoint sent it.
const CASPER_RECORDING: &[u8] = include_bytes!("../../../samples/casper-events.sse.gz");

/// The maximum number of commits to read. The newest are chosen.
const COMMITS_MAX: u32 = 10_000;

/// The maximum length of an input line, in bytes.
const LINE_BYTES_MAX: u64 = 2 << 20;

/// An event that has not been signed yet.
#[derive(Debug, Clone)]
pub(super) struct UnsignedDemoEvent {
    pub(super) event_type: String,
    pub(super) entity_type: String,
    pub(super) entity_id: String,
    /// An RFC 3339 timestamp. Defaults to the current time.
    pub(super) created_at: Option<String>,
    pub(super) payload: Box<str>,
}

/// The events that one agent sends.
#[derive(Debug)]
pub(super) struct DemoEventSource {
    /// The agent's name.
    pub(super) agent: &'static str,
    /// A human-readable description.
    pub(super) description: String,
    pub(super) events: Vec<UnsignedDemoEvent>,
}

/// The recording as the node's event stream sent it.
pub(super) fn casper_recording() -> Result<String, CommandError> {
    let mut text = String::new();
    GzDecoder::new(CASPER_RECORDING)
        .read_to_string(&mut text)
        .map_err(|error| CommandError::usage(format!("the recording in this binary is damaged: {error}")))?;
    Ok(text)
}

/// The recording's events.
pub(super) fn casper() -> Result<DemoEventSource, CommandError> {
    let text = casper_recording()?;
    let mut events = Vec::new();
    // Each recorded event has one `data:` line and, except for the initial API version message, one `id:`
    // line.
    for frame in text.split("\n\n") {
        let field = |name: &str| frame.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        if let (Some(data), Some(id)) = (field("data:"), field("id:")) {
            events.push(chain_event(data, id));
        }
    }
    let about = format!("{} events of a recorded Casper network", events.len());
    Ok(DemoEventSource { agent: "casper-observer", description: about, events })
}

/// Converts Casper event data, which is either `{"Kind":{…}}` or `"Kind"`.
fn chain_event(data: &str, id: &str) -> UnsignedDemoEvent {
    let value = json_value(data).unwrap_or(Value::Null);
    let (kind, body) = match &value {
        Value::Object(map) => {
            map.iter().next().map_or(("Unknown", &Value::Null), |(kind, body)| (kind.as_str(), body))
        }
        Value::String(kind) => (kind.as_str(), &Value::Null),
        _ => ("Unknown", &Value::Null),
    };
    let (entity_type, entity_id) = find_entity(body).unwrap_or(("casper.event", id.to_owned()));
    UnsignedDemoEvent {
        event_type: format!("casper.{kind}"),
        entity_type: entity_type.to_owned(),
        entity_id,
        created_at: None,
        payload: canonicalizable_payload(data, value),
    }
}

/// Returns the payload as the Casper node sent it, unless it has integers that a double cannot represent. The
/// event log rejects those, because the hash would not bind them, so they become strings like Casper's other
/// large numbers.
fn canonicalizable_payload(text: &str, mut value: Value) -> Box<str> {
    match canonicalize(text) {
        Ok(_) => text.into(),
        Err(_) => {
            stringify_large_numbers(&mut value);
            value.to_string().into()
        }
    }
}

fn stringify_large_numbers(value: &mut Value) {
    match value {
        Value::Number(number) => {
            let text = number.to_string();
            if canonicalize(&text).is_err() {
                *value = Value::String(text);
            }
        }
        Value::Array(items) => items.iter_mut().for_each(stringify_large_numbers),
        Value::Object(map) => map.values_mut().for_each(stringify_large_numbers),
        Value::Null | Value::Bool(_) | Value::String(_) => {}
    }
}

/// Finds the entity that an event concerns: a transaction, a block or an era. Most bodies and hashes are
/// wrapped in a version tag, as in `{"Version1":{"hash":"…"}}`.
fn find_entity(body: &Value) -> Option<(&'static str, String)> {
    let inner = body.as_object().and_then(|map| map.values().find(|value| value.is_object()));
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let versioned = |value: &Value| text(value).or_else(|| text(value.as_object()?.values().next()?));
    if let Some(hash) = body.get("transaction_hash").and_then(versioned) {
        return Some(("casper.transaction", hash));
    }
    if let Some(era) = body.get("era_id").and_then(Value::as_u64)
        && body.get("execution_effects").is_some()
    {
        return Some(("casper.era", era.to_string()));
    }
    if let Some(hash) = body.get("block_hash").or_else(|| inner?.get("block_hash")).and_then(text) {
        return Some(("casper.block", hash));
    }
    inner?.get("hash").and_then(text).map(|hash| ("casper.transaction", hash))
}

/// Returns the commits of the enclosing git repository, oldest first, or the reason why they cannot be read.
pub(super) fn commits() -> Result<DemoEventSource, String> {
    let format = "--format=%H%x1f%aI%x1f%an%x1f%s";
    let max = format!("--max-count={COMMITS_MAX}");
    let output =
        Command::new("git").args(["log", &max, format]).output().map_err(|error| format!("git: {error}"))?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(format!("git log: {}", stderr.lines().next().unwrap_or("it failed")));
    }
    let log = String::from_utf8_lossy(&output.stdout);
    let mut events: Vec<UnsignedDemoEvent> = log.lines().filter_map(parse_commit).collect();
    events.reverse();
    let commits = output::pluralize(events.len() as u64, "commit", "commits");
    let about = format!("{commits} of this git repository");
    Ok(DemoEventSource { agent: "git-observer", description: about, events })
}

fn parse_commit(line: &str) -> Option<UnsignedDemoEvent> {
    let mut fields = line.split('\u{1f}');
    let hash = fields.next()?;
    let authored_at = fields.next()?;
    let author = fields.next()?;
    let subject = fields.next()?;
    let payload = json!({ "commit": hash, "authored_at": authored_at, "author": author, "subject": subject });
    Some(UnsignedDemoEvent {
        event_type: "git.commit".to_owned(),
        entity_type: "git.commit".to_owned(),
        entity_id: hash.to_owned(),
        created_at: Some(authored_at.to_owned()),
        payload: payload.to_string().into(),
    })
}

/// Reads JSON Lines from a file or standard input. Each line is a complete event or a bare payload.
pub(super) fn read_json_lines(path: &Path) -> Result<DemoEventSource, CommandError> {
    let standard_input = path.as_os_str() == "-";
    let to_failure = |error: io::Error| CommandError::usage(format!("{}: {error}", path.display()));
    let mut reader: Box<dyn BufRead> = if standard_input {
        Box::new(BufReader::new(decoding_reader(io::stdin())))
    } else {
        Box::new(BufReader::new(decoding_reader(File::open(path).map_err(to_failure)?)))
    };
    let defaults = PayloadLineDefaults {
        event_type: "line.appended".to_owned(),
        entity_type: "line".to_owned(),
        entity_id_field: None,
        are_payloads: false,
    };
    let mut events = Vec::new();
    let mut ignored = bowline_commands::event_log::append::lines::IgnoredFieldWarnings::default();
    let mut line = String::new();
    for number in 1.. {
        line.clear();
        if reader.by_ref().take(LINE_BYTES_MAX).read_line(&mut line).map_err(to_failure)? == 0 {
            break;
        }
        if line.trim().is_empty() {
            continue;
        }
        let event = parse_line(&line, number, &defaults).map_err(|problem| {
            CommandError::usage(format!("{}: line {number}: {problem}", path.display()))
        })?;
        ignored.warn(number, &event);
        events.push(UnsignedDemoEvent {
            event_type: event.event_type,
            entity_type: event.entity_type,
            entity_id: event.entity_id,
            created_at: event.created_at,
            payload: event.payload,
        });
    }
    if events.is_empty() {
        return Err(CommandError::usage(format!("{} has no lines", path.display())));
    }
    let name = if standard_input { "standard input".to_owned() } else { path.display().to_string() };
    let lines = output::pluralize(events.len() as u64, "line", "lines");
    Ok(DemoEventSource { agent: "file-observer", description: format!("{lines} of {name}"), events })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn recording_is_complete_and_every_event_is_classified() {
        let source = casper().unwrap();
        let mut kinds = BTreeMap::new();
        for happening in &source.events {
            *kinds.entry(happening.event_type.as_str()).or_insert(0) += 1;
        }
        let expected = [
            ("casper.BlockAdded", 74),
            ("casper.FinalitySignature", 74),
            ("casper.Shutdown", 1),
            ("casper.Step", 7),
            ("casper.TransactionAccepted", 145),
            ("casper.TransactionExpired", 24),
            ("casper.TransactionProcessed", 121),
        ];
        assert_eq!(kinds.into_iter().collect::<Vec<_>>(), expected);
        let unplaced = source.events.iter().filter(|h| h.entity_type == "casper.event").count();
        assert!(unplaced <= 1, "{unplaced} events name no entity");
        assert!(source.events.iter().all(|h| canonicalize(&h.payload).is_ok()));
    }

    #[test]
    fn a_commit_keeps_its_date_and_subject() {
        let happening =
            parse_commit("abc\u{1f}2026-01-02T03:04:05+01:00\u{1f}Ada\u{1f}[line] \"quoted\"").unwrap();
        assert_eq!(happening.created_at.as_deref(), Some("2026-01-02T03:04:05+01:00"));
        assert!(happening.payload.contains("\\\"quoted\\\""));
    }
}
