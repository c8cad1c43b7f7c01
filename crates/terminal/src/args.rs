//! The flags that commands share: server, data folder, output format, stream.

use std::path::PathBuf;

use bowline_types::{StoreId, TenantId, Timestamp};
use clap::Args;
use reqwest::Url;

use crate::output::CliOutputFormat;

/// Flags that may be given before or after every command.
#[derive(Debug, Args)]
#[command(next_help_heading = "Common options")]
pub struct GlobalArgs {
    /// The server's address
    #[arg(
        long,
        global = true,
        env = "BOWLINE_URL",
        value_name = "URL",
        default_value = "http://127.0.0.1:8080"
    )]
    #[arg(value_parser = parse_url)]
    pub url: Url,

    /// The API key; for a local server, defaults to DATA/admin.key, or else to `BOOTSTRAP_ADMIN_API_KEY`
    #[arg(long, global = true, env = "BOWLINE_API_KEY", value_name = "KEY", hide_env_values = true)]
    pub api_key: Option<String>,

    /// The data folder, with a node's database and keys and the CLI's saved ids [default: data]
    #[arg(long, global = true, env = "BOWLINE_DATA", value_name = "DIR")]
    pub data: Option<PathBuf>,

    /// The output format: tables 80 characters wide, tables with every column, or JSON
    #[arg(
        long,
        global = true,
        env = "BOWLINE_OUTPUT",
        value_enum,
        default_value = "table",
        value_name = "FORMAT"
    )]
    pub output: CliOutputFormat,

    /// Print the request as a curl command on stderr instead of sending it
    #[arg(long, global = true)]
    pub curl: bool,

    /// Hide progress bars
    #[arg(long, short, global = true)]
    pub quiet: bool,
}

// The stream; omitted ids default to those that `append` saved in DATA/cli.json.
#[derive(Debug, Clone, Copy, Default, Args)]
#[allow(missing_docs, reason = "clap would turn a doc comment into help text")]
pub struct StreamArgs {
    /// The stream's tenant
    #[arg(long, value_name = "UUID")]
    pub tenant: Option<TenantId>,
    /// The stream's store
    #[arg(long, value_name = "UUID")]
    pub store: Option<StoreId>,
}

/// Parses a timestamp, or a date, which means midnight UTC.
pub fn parse_time(text: &str) -> Result<Timestamp, &'static str> {
    let parsed = text.parse().or_else(|_| format!("{text}T00:00:00Z").parse());
    parsed.map_err(|_| "expected 2026-08-31 or 2026-08-31T08:00:00Z")
}

pub fn parse_url(text: &str) -> Result<Url, String> {
    match Url::parse(text) {
        Ok(url) if matches!(url.scheme(), "http" | "https") && url.has_host() => Ok(url),
        _ => Err("expected http://HOST:PORT or https://HOST".to_owned()),
    }
}
