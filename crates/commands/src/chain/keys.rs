//! `bowline chain keys`: manages local accounts, each of which is a secret key in `DATA/accounts/NAME.key`.
//!
//! A file holds the seed as 64 hex digits. The 128-digit format of Accumen's tools (seed and public key) is
//! also accepted. An existing file is never modified, and no command prints a secret.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use bowline_chain::Account;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::local::{create_file, parse_agent_name};
use bowline_terminal::output;
use bowline_ves::SecretKey;
use clap::Subcommand;
use serde_json::json;

/// The account that signs if none is named.
pub(crate) const DEFAULT_NAME: &str = "default";

pub const EXTENSION: &str = "key";

/// The length in hex digits of a seed (`SEED_CHARS`), and of a seed followed by its public key
/// (`PAIR_CHARS`).
const SEED_CHARS: usize = 64;
const PAIR_CHARS: usize = 128;

/// The maximum size of a key file, in bytes.
const FILE_BYTES_MAX: u64 = 1 << 10;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum Command {
    /// Create a local account
    Create {
        /// The account's local name
        #[arg(default_value = DEFAULT_NAME, value_parser = parse_agent_name)]
        name: String,
    },
    /// List local accounts
    List,
}

/// An account argument: a public key, or the name of a local account.
#[derive(Debug, Clone)]
pub(crate) enum AccountRef {
    Key(Account),
    Local(String),
}

impl AccountRef {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        match text.parse() {
            Ok(account) => Ok(Self::Key(account)),
            Err(_) => parse_agent_name(text).map(Self::Local),
        }
    }

    /// Resolves the reference, loading the key file if it names a local account.
    pub(crate) fn account(&self, context: &CommandContext) -> Result<Account, CommandError> {
        match self {
            Self::Key(account) => Ok(*account),
            Self::Local(name) => Ok(account_of(&load(context, name)?)),
        }
    }
}

pub fn run(context: &CommandContext, command: Command) -> CommandResult {
    context.reject_curl()?;
    match command {
        Command::Create { name } => {
            let path = path(context, &name);
            let key = create(&path)?;
            let account = account_of(&key).to_string();
            match context.is_json() {
                true => output::line(
                    &json!({ "name": name, "account": account, "file": path.display().to_string() })
                        .to_string(),
                )?,
                false => output::fields([
                    ("account", account),
                    ("name", name),
                    ("secret key", format!("{}: keep it safe, it cannot be recovered", path.display())),
                ])?,
            }
        }
        Command::List => {
            let accounts = list(&folder(context))?;
            match context.is_json() {
                true => {
                    let accounts = accounts.iter().map(|(name, key)| json!({ "name": name, "account": key }));
                    output::line(&json!({ "accounts": accounts.collect::<Vec<_>>() }).to_string())?;
                }
                false => output::table(
                    ["name", "account"],
                    accounts.into_iter().map(|(name, account)| [name, account.to_string()]),
                )?,
            }
        }
    }
    Ok(CommandExitCode::Done)
}

/// Returns the account that a key controls.
pub(crate) fn account_of(key: &SecretKey) -> Account {
    Account(key.public().to_bytes())
}

/// Loads the key of a local account.
pub(crate) fn load(context: &CommandContext, name: &str) -> Result<SecretKey, CommandError> {
    let path = path(context, name);
    read(&path)?.ok_or_else(|| {
        CommandError::usage(format!(
            "there is no account `{name}` on this machine: {} is missing",
            path.display()
        ))
        .with_hint(format!("create one with `bowline chain keys create {name}`"))
    })
}

/// Reads a key file. Returns `None` if the file does not exist.
pub fn read(path: &Path) -> Result<Option<SecretKey>, CommandError> {
    let to_failure = |problem: String| CommandError::usage(format!("{}: {problem}", path.display()));
    let text = match fs::metadata(path) {
        Ok(found) if found.len() > FILE_BYTES_MAX => {
            return Err(to_failure("invalid key: expected 64 hex digits".to_owned()));
        }
        Ok(_) => bowline_files::read_text(path).map_err(|error| to_failure(error.to_string()))?,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(to_failure(error.to_string())),
    };
    warn_if_readable_by_others(path);
    parse(text.trim()).map(Some).map_err(to_failure)
}

/// Parses a key of 64 or 128 hex digits.
pub fn parse(text: &str) -> Result<SecretKey, String> {
    let text = text.strip_prefix("0x").unwrap_or(text);
    let seed = match text.len() {
        PAIR_CHARS => text.get(..SEED_CHARS).unwrap_or_default(),
        _ => text,
    };
    // The text is a secret, so error messages must not include it.
    let key = SecretKey::parse_hex(seed).map_err(|_| "a key must have 64 or 128 hex digits".to_owned())?;
    let public = key.public().to_string();
    let is_whole = text.len() != PAIR_CHARS
        || text.get(SEED_CHARS..).is_some_and(|half| half.eq_ignore_ascii_case(&public));
    is_whole.then_some(key).ok_or_else(|| "the second half is not the public key of the first".to_owned())
}

/// Generates a key and saves it to a new file.
pub fn create(path: &Path) -> Result<SecretKey, CommandError> {
    let key = SecretKey::random().map_err(|error| CommandError::usage(error.to_string()))?;
    save(path, &key)?;
    Ok(key)
}

/// Writes a key to a new file that only its owner can read.
pub fn save(path: &Path, key: &SecretKey) -> Result<(), CommandError> {
    if create_file(path, format!("{}\n", hex::encode(key.seed())).as_bytes())? {
        return Ok(());
    }
    Err(CommandError::negative_result(format!("{} already exists; a key is never replaced", path.display()))
        .with_hint("choose another name"))
}

fn folder(context: &CommandContext) -> PathBuf {
    context.data_folder().join("accounts")
}

fn path(context: &CommandContext, name: &str) -> PathBuf {
    // A name may contain a dot, which `with_extension` would treat as the start of an extension.
    folder(context).join(format!("{name}.{EXTENSION}"))
}

/// Lists the accounts that have a key file in `folder`, sorted by name.
pub fn list(folder: &Path) -> Result<Vec<(String, Account)>, CommandError> {
    let to_failure = |error: std::io::Error| CommandError::usage(format!("{}: {error}", folder.display()));
    let entries = match fs::read_dir(folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(to_failure(error)),
    };
    let mut accounts = Vec::new();
    for entry in entries {
        let path = entry.map_err(to_failure)?.path();
        let is_key = path.extension().is_some_and(|extension| extension == EXTENSION);
        if !is_key {
            continue;
        }
        let Some(name) = path.file_stem().and_then(|name| name.to_str()) else { continue };
        if let Some(key) = read(&path)? {
            accounts.push((name.to_owned(), account_of(&key)));
        }
    }
    accounts.sort_unstable();
    Ok(accounts)
}

#[cfg(unix)]
fn warn_if_readable_by_others(path: &Path) {
    use std::os::unix::fs::PermissionsExt as _;
    if fs::metadata(path).is_ok_and(|found| found.permissions().mode() & 0o077 != 0) {
        output::print_message(&format!(
            "warning: others can read the secret key; run `chmod 600 {}`",
            path.display()
        ));
    }
}

#[cfg(not(unix))]
fn warn_if_readable_by_others(_path: &Path) {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_read_in_both_formats_and_never_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("accounts").join("a.b.key");
        let key = create(&path).unwrap();
        assert_eq!(account_of(&read(&path).unwrap().unwrap()), account_of(&key));
        assert_eq!(save(&path, &key).unwrap_err().exit, CommandExitCode::No);
        assert_eq!(list(path.parent().unwrap()).unwrap(), [("a.b".to_owned(), account_of(&key))]);
        assert_eq!(read(&path.with_extension("none")).unwrap().map(|key| account_of(&key)), None);
        let both = format!("0x{}{}", hex::encode(key.seed()), key.public());
        assert_eq!(account_of(&parse(&both).unwrap()), account_of(&key));
    }

    #[test]
    fn invalid_key_is_rejected_without_being_echoed() {
        let halves = "ab".repeat(64);
        for text in ["", "xyz", &"ab".repeat(31), &"ab".repeat(33), &halves] {
            let problem = parse(text).unwrap_err();
            assert!(text.is_empty() || !problem.contains(text), "{problem}");
        }
    }
}
