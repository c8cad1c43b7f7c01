//! `bowline inbound`: the sources of CloudEvents and signed webhooks.
//!
//! A secret is read from a file or standard input, so that it appears in no process list, and is never printed.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bowline_client::Call;
use bowline_inbound::responses::InboundSource;
use bowline_terminal::confirm::YesArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::{output, response};
use bowline_types::StoreId;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use crate::triggers::{OrganizationArgs, call_with_organization};

/// The read limit for a secret file. It exceeds what the server accepts, so a truncated secret is rejected.
const SECRET_FILE_BYTES_MAX: u64 = 4_096;

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
enum Command {
    /// List sources and their URLs
    List(OrganizationArgs),
    /// Create a source, or replace its format and secret
    Set {
        /// The source's name, which becomes the prefix of its event types
        name: String,
        /// The sender's format
        #[arg(value_parser = ["cloudevents", "standard_webhooks", "github", "stripe"])]
        sender: String,
        /// A file with the signing secret or bearer token; - for standard input
        #[arg(long, value_name = "FILE")]
        secret_file: PathBuf,
        /// The store that receives the events [default: the source's current store, or a new one]
        #[arg(long, value_name = "UUID")]
        store: Option<StoreId>,
        /// Also accept the replaced secret for this long, such as 24h [default: it stops working at once]
        #[arg(long, value_name = "AGE", value_parser = crate::archive::parse_age)]
        keep_previous: Option<u64>,
        #[command(flatten)]
        organization: OrganizationArgs,
    },
    /// Delete a source; its events remain
    Delete {
        /// The source's name
        name: String,
        #[command(flatten)]
        organization: OrganizationArgs,
        #[command(flatten)]
        sure: YesArgs,
    },
}

pub(crate) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    match options.command {
        Command::List(organization) => {
            show(context, organization, Call::get(&["api", "v1", "inbound-sources"])).await?
        }
        Command::Set { name, sender, secret_file, store, keep_previous, organization } => {
            let secret = read_secret(&secret_file).map_err(|error| {
                CommandError::usage(format!("cannot read {}: {error}", secret_file.display()))
            })?;
            let body = |secret: &str| {
                let mut body = json!({ "format": sender, "secret": secret, "store_id": store });
                if let Some(secs) = keep_previous {
                    body["keep_previous_secs"] = secs.into();
                }
                body
            };
            let call = Call::put(&path(&name), &body(secret.trim()))?.shown_as(&body("********"))?;
            show(context, organization, call).await?;
        }
        Command::Delete { name, organization, sure: confirmation } => {
            confirmation.confirm_on_terminal(context, &format!("inbound source {name}")).await?;
            if call_with_organization(context, organization, Call::delete(&path(&name))).await?.is_some() {
                match context.is_json() {
                    true => output::line(&json!({ "deleted": name }).to_string())?,
                    false => output::line(&format!("deleted inbound source {name}"))?,
                }
            }
        }
    }
    Ok(CommandExitCode::Done)
}

/// Makes a call that returns one source or a list, and prints the result.
async fn show(
    context: &CommandContext,
    organization: OrganizationArgs,
    call: Call,
) -> Result<(), CommandError> {
    let Some(text) = call_with_organization(context, organization, call).await? else { return Ok(()) };
    if context.is_json() {
        return output::line(&text);
    }
    let columns = ["name", "format", "store", "agent", "url"];
    let row = |source: InboundSource| {
        let url = format!("{}{}", context.server().trim_end_matches('/'), source.path);
        [source.name, source.format, source.store_id.to_string(), source.agent_id.to_string(), url]
    };
    let data: Value = response::data(&text)?;
    match data.is_array() {
        true => output::table(columns, response::read::<Vec<InboundSource>>(&data)?.into_iter().map(row)),
        false => output::fields(columns.into_iter().zip(row(response::read(&data)?))),
    }
}

fn path(name: &str) -> [&str; 4] {
    ["api", "v1", "inbound-sources", name]
}

fn read_secret(path: &Path) -> io::Result<String> {
    let reader: Box<dyn Read> =
        if path == Path::new("-") { Box::new(io::stdin()) } else { Box::new(File::open(path)?) };
    io::read_to_string(bowline_files::decoding_reader(reader.take(SECRET_FILE_BYTES_MAX)))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_byte_order_mark_is_not_part_of_the_secret() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for bytes in [&b"ab"[..], b"\xef\xbb\xbfab", b"\xff\xfea\0b\0"] {
            std::fs::write(&file, bytes).unwrap();
            assert_eq!(super::read_secret(file.path()).unwrap(), "ab");
        }
    }
}
