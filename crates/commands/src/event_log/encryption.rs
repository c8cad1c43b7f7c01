//! `bowline encryption`, and the `--decrypt-with` option of the commands that read events.
//!
//! A decrypted event keeps its signed members and gains `payload_decrypted`. Private keys never leave this process. An event
//! that cannot be decrypted ends the command, unless the user asks to continue.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use bowline_client::answers::{self, Event, RawPage};
use bowline_client::{DecryptionKey, EncryptionError};
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::local::{create_file, warn_if_readable_by_others};
use bowline_terminal::output;
use bowline_ves::{Envelope, Hash};
use clap::{Args, Subcommand};
use serde_json::json;
use serde_json::value::RawValue;

use super::tail::one_line;

const DECRYPTED_FIELD: &str = "payload_decrypted";

/// A JSON object whose values keep their original text, because hashes cover that text.
pub(super) type RawJsonObject = BTreeMap<String, Box<RawValue>>;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// Write a new X25519 private key to a file, and print its public key
    Keygen {
        /// The key file, which must not exist
        file: PathBuf,
    },
    /// Decrypt an export or a file of events offline, and print the events as JSON lines
    Decrypt {
        /// An export, or the JSON output of `events` or `tail`; `-` for standard input
        file: PathBuf,
        #[command(flatten)]
        keys: DecryptArgs,
    },
}

// The options that decrypt payloads.
#[derive(Debug, Default, Args)]
pub(crate) struct DecryptArgs {
    /// Decrypt payloads with the private key in this file; repeatable
    #[arg(long, value_name = "FILE")]
    decrypt_with: Vec<PathBuf>,
    /// Warn about events that cannot be decrypted, and leave them encrypted
    #[arg(long, requires = "decrypt_with")]
    keep_going: bool,
}

impl DecryptArgs {
    pub(super) fn load(&self) -> Result<PayloadDecryptor, CommandError> {
        let mut keys = Vec::new();
        for path in &self.decrypt_with {
            let text = bowline_files::read_text(path).map_err(|error| unreadable_file_error(path, &error))?;
            let key = DecryptionKey::parse(&text);
            keys.push(key.map_err(|error| {
                unreadable_file_error(path, &format!("{}; {error}", key_file_problem(&text)))
            })?);
            warn_if_readable_by_others(path);
        }
        Ok(PayloadDecryptor { keys, keep_going: self.keep_going })
    }
}

/// Decrypts the JSON of events. Without keys it changes nothing.
#[derive(Debug, Default)]
pub(super) struct PayloadDecryptor {
    keys: Vec<DecryptionKey>,
    keep_going: bool,
}

impl PayloadDecryptor {
    /// Adds `payload_decrypted` to an encrypted event.
    pub(super) fn decrypt_event<'j>(&self, json: &'j str) -> Result<Cow<'j, str>, CommandError> {
        if self.keys.is_empty() {
            return Ok(json.into());
        }
        let mut members: RawJsonObject = serde_json::from_str(json).map_err(invalid)?;
        // Discard any such field in the input, because it has not been checked against a hash.
        members.remove(DECRYPTED_FIELD);
        if members.get("payload_encrypted").is_some_and(|payload| payload.get() != "null") {
            let event = Envelope::parse_stored(json).map_err(invalid)?;
            if let Some(payload) = self.decrypt_payload(&event)? {
                members.insert(DECRYPTED_FIELD.to_owned(), RawValue::from_string(payload).map_err(invalid)?);
            }
        }
        serde_json::to_string(&members).map(Cow::Owned).map_err(invalid)
    }

    /// Applies [`Self::decrypt_event`] to each event of a page.
    pub(super) fn decrypt_page(&self, json: String) -> Result<String, CommandError> {
        if self.keys.is_empty() {
            return Ok(json);
        }
        let page: RawPage = answers::parse(&json)?;
        let events =
            page.events.iter().map(|event| self.decrypt_event(event.get())).collect::<Result<Vec<_>, _>>()?;
        let events = RawValue::from_string(format!("[{}]", events.join(","))).map_err(invalid)?;
        let mut members: RawJsonObject = answers::parse(&json)?;
        members.insert("events".to_owned(), events);
        serde_json::to_string(&members).map_err(invalid)
    }

    fn decrypt_payload(&self, event: &Envelope) -> Result<Option<String>, CommandError> {
        let mut attempts = self.keys.iter().map(|key| key.decrypt(event));
        let error = match attempts.find(|attempt| !matches!(attempt, Err(EncryptionError::WrongKey))) {
            Some(Ok(payload)) => return Ok(Some(payload)),
            Some(Err(error)) => error,
            None => EncryptionError::WrongKey,
        };
        let cause = format!("cannot decrypt event {}: {error}", event.event_id);
        if !self.keep_going {
            return Err(CommandError::negative_result(cause)
                .with_hint("check --decrypt-with, or pass --keep-going to leave such events encrypted"));
        }
        output::print_message(&format!("warning: {cause}"));
        Ok(None)
    }
}

/// Parses an event for display, with its decrypted payload if it has one.
pub(super) fn parse_event(json: &str) -> Result<Event, CommandError> {
    let mut event: Event = answers::parse(json)?;
    if event.payload.is_none() {
        event.payload = answers::parse::<RawJsonObject>(json)?.remove(DECRYPTED_FIELD);
    }
    Ok(event)
}

pub(super) fn run(context: &CommandContext, command: Command) -> CommandResult {
    context.reject_curl()?;
    match command {
        Command::Keygen { file } => keygen(context, &file),
        Command::Decrypt { file, keys } => decrypt(&file, &keys.load()?),
    }
}

fn keygen(context: &CommandContext, file: &Path) -> CommandResult {
    let key = DecryptionKey::random().map_err(|error| CommandError::usage(error.to_string()))?;
    if !create_file(file, key.export().as_bytes())? {
        return Err(CommandError::usage(format!("{} already exists", file.display()))
            .with_hint("choose another name; a key file is never overwritten"));
    }
    output::print_message(&format!(
        "wrote the private key to {}; keep a copy, because it cannot be recovered",
        file.display()
    ));
    let public = key.public().to_string();
    output::line(&if context.is_json() { json!({ "public_key": public }).to_string() } else { public })?;
    Ok(CommandExitCode::Done)
}

/// Decrypts and prints the events of a file, holding only one JSON value in memory at a time.
fn decrypt(file: &Path, decryptor: &PayloadDecryptor) -> CommandResult {
    if decryptor.keys.is_empty() {
        return Err(CommandError::usage("no key specified").with_hint("pass a key file with --decrypt-with"));
    }
    let source: Box<dyn Read> = match file == Path::new("-") {
        true => Box::new(io::stdin()),
        false => Box::new(File::open(file).map_err(|error| unreadable_file_error(file, &error))?),
    };
    let source = BufReader::new(bowline_files::decoding_reader(source));
    let print = |event: &str| -> Result<(), CommandError> {
        output::line(&one_line(&decryptor.decrypt_event(event)?))
    };
    let mut is_export = false;
    for members in serde_json::Deserializer::from_reader(source).into_iter::<RawJsonObject>() {
        let members = members.map_err(|error| unreadable_file_error(file, &error))?;
        is_export |= members.contains_key("bowline_export");
        if let Some(event) = members.get("event") {
            print(event.get())?;
        } else if let Some(events) = members.get("events") {
            let events: Vec<&RawValue> = serde_json::from_str(events.get()).map_err(invalid)?;
            events.iter().try_for_each(|event| print(event.get()))?;
        } else if members.contains_key("payload_kind") {
            print(&serde_json::to_string(&members).map_err(invalid)?)?;
        } else if !is_export {
            return Err(unreadable_file_error(file, &"expected an export or signed events"));
        }
    }
    Ok(CommandExitCode::Done)
}

/// Explains why `text` is not a key file. The result never quotes the text, which may be secret.
fn key_file_problem(text: &str) -> Cow<'static, str> {
    match serde_json::from_str::<RawJsonObject>(text) {
        _ if text.trim().is_empty() => "it is empty".into(),
        _ if Hash::parse_hex(text.trim()).is_ok() => {
            "it contains only a hex value, such as a public key".into()
        }
        _ if text.contains("AGE-SECRET-KEY-") => {
            "it is an age identity, which is for backups and archives".into()
        }
        Err(error) => format!("invalid JSON at line {}, column {}", error.line(), error.column()).into(),
        Ok(file) if !file.contains_key("x25519_private_key") => "it has no `x25519_private_key`".into(),
        Ok(_) => "its `x25519_private_key` is not 64 hex digits".into(),
    }
}

fn unreadable_file_error(path: &Path, error: &dyn std::fmt::Display) -> CommandError {
    CommandError::usage(format!("cannot read {}: {error}", path.display()))
}

fn invalid(error: impl std::fmt::Display) -> CommandError {
    CommandError::negative_result(format!("invalid event: {error}"))
}
