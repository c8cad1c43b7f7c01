//! `bowline approvals`: workflows, approvals, and what waits for a person.
//!
//! The calls go to the node's listener of approvals, which is another address than its API. A person signs in once and
//! gives the token as the API key. The node decides which steps a person may take.

mod audit;
mod decide;
mod messages;
mod people;
mod request;
mod show;
mod sign;
pub(crate) mod verify;

use std::fs;
use std::io::{self, BufRead as _};
use std::path::{Path, PathBuf};

use bowline_approvals::EXAMPLE;
use bowline_client::{Call, Url, answers};
use bowline_types::{TenantId, Timestamp, json_value};
use clap::{Args, Subcommand};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::terminal::args::parse_url;
use crate::terminal::context::Context;
use crate::terminal::exit::{Exit, Failure, Outcome};
use crate::terminal::output;
use crate::terminal::program::{self, BOWLINE, Program};
use crate::verify::read_document;

/// The path of the API.
const API: [&str; 2] = ["api", "v1"];

/// `bowline approvals`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    listener: Listener,
    #[command(subcommand)]
    command: Command,
}

/// Where approvals are served, and of which organization.
#[derive(Debug, Args)]
struct Listener {
    /// The address of approvals (`approvals.address`)
    #[arg(
        long,
        global = true,
        env = "BOWLINE_APPROVALS_URL",
        value_name = "URL",
        default_value = "http://127.0.0.1:3001"
    )]
    #[arg(value_parser = parse_url)]
    approvals_url: Url,
    /// The organization, for an API key that is good for all of them
    #[arg(long, global = true, value_name = "UUID")]
    organization: Option<TenantId>,
    /// The file of your own signing key, if the node does not hold one for you
    #[arg(long, global = true, env = "BOWLINE_APPROVALS_KEY", value_name = "FILE")]
    signing_key: Option<PathBuf>,
}

/// Its commands.
#[derive(Debug, Subcommand)]
enum Command {
    /// Sign in with the password on standard input, and print a token to use as the API key
    SignIn {
        /// The name to sign in with
        login: String,
    },
    /// Make a signing key of your own in a file, and print the public key that an administrator adds you with
    Key {
        /// The file for the key; keep it secret
        file: PathBuf,
    },
    /// List workflows, or publish or check one
    Templates {
        /// Publish the workflow of this JSON file
        #[arg(long, value_name = "FILE")]
        publish: Option<PathBuf>,
        /// Check the workflow of this JSON file, without publishing it
        #[arg(long, value_name = "FILE", conflicts_with = "publish")]
        check: Option<PathBuf>,
        /// Print a workflow to begin with: a purchase with an approver, an escalation and ways to cancel
        #[arg(long, conflicts_with_all = ["publish", "check"])]
        example: bool,
        #[command(flatten)]
        page: Page,
    },
    /// Ask for something: begin an approval, attach documents and submit it
    Request(request::Options),
    /// List approvals, or show one
    Instances {
        /// The approval to show
        #[arg(conflicts_with_all = ["status", "limit", "cursor"])]
        id: Option<Uuid>,
        /// Only those with this status, such as PENDING_APPROVAL
        #[arg(long, value_name = "STATUS")]
        status: Option<String>,
        #[command(flatten)]
        page: Page,
    },
    /// List what waits for you, and for those whom you stand in for
    Inbox(Page),
    /// Say yes: take the transition that leads on
    Approve(decide::Options),
    /// Say no: take the transition that leads to a rejection
    Reject(decide::Options),
    /// Take back your decision, while others are missing
    Withdraw {
        /// The approval
        id: Uuid,
    },
    /// Say something about an approval
    Comment {
        /// The approval
        id: Uuid,
        /// The comment
        text: String,
    },
    /// List the people of the organization
    People(Page),
    /// Ask a person to look at an approval
    Assign {
        /// The approval
        id: Uuid,
        /// The person's name or id
        person: String,
    },
    /// Have a person decide for you while you are away; without a person you are back
    Delegate {
        /// The person's name or id
        #[arg(requires = "until")]
        person: Option<String>,
        /// The time at which you are back, such as 2026-08-31T08:00:00Z
        #[arg(long, value_name = "TIME", requires = "person")]
        until: Option<Timestamp>,
    },
    /// Set your address and topics for messages about approvals; without options, show them
    Messages(messages::Options),
    /// Put an approval with all its events into one file, which `bowline verify approval` checks
    Proof {
        /// The approval
        id: Uuid,
        /// Where to write it
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
    /// Show who did what: to one approval, or in the whole organization
    Audit {
        /// The approval
        #[arg(conflicts_with_all = ["csv", "limit", "cursor"])]
        id: Option<Uuid>,
        /// Print everything as CSV
        #[arg(long, conflicts_with = "limit")]
        csv: bool,
        #[command(flatten)]
        page: Page,
    },
}

/// Which part of a list.
#[derive(Debug, Args)]
struct Page {
    /// Items at most, 1 to 100 [default: 20]
    #[arg(long, value_name = "COUNT")]
    limit: Option<usize>,
    /// Start after the end of the list before
    #[arg(long, alias = "after", value_name = "CURSOR")]
    cursor: Option<String>,
}

impl Page {
    fn of(self, call: Call) -> Call {
        call.query("limit", self.limit).query("cursor", self.cursor)
    }
}

/// An answer as the server wrote it.
#[derive(Deserialize)]
struct Answer {
    data: Box<RawValue>,
}

pub(crate) async fn run(context: &Context, options: Options) -> Outcome {
    let Options { listener, command } = options;
    program::choose(Program { url: "--approvals-url or BOWLINE_APPROVALS_URL", ..BOWLINE });
    match command {
        Command::SignIn { login } => sign_in(context, &listener, &login).await,
        Command::Key { file } => sign::make(&file),
        Command::Templates { example: true, .. } => {
            output::raw(EXAMPLE.as_bytes())?;
            Ok(Exit::Done)
        }
        Command::Templates { publish: Some(file), .. } => send(context, &listener, &file, &[]).await,
        Command::Templates { check: Some(file), .. } => send(context, &listener, &file, &["check"]).await,
        Command::Templates { page, .. } => {
            let call = page.of(listener.get(&["workflows"]));
            listener.told(context, &call, show::workflows).await
        }
        Command::Instances { id: Some(id), .. } => {
            let call = listener.get(&["workflow-instances", &id.to_string()]);
            listener.told(context, &call, show::instance).await
        }
        Command::Instances { id: None, status, page } => {
            let call = page.of(listener.get(&["workflow-instances"]).query("status", status));
            listener.told(context, &call, show::instances).await
        }
        Command::Inbox(page) => {
            let call = page.of(listener.get(&["workflow-instances", "my-assigned"]));
            listener.told(context, &call, show::instances).await
        }
        Command::Approve(options) => decide::run(context, &listener, options, decide::Answer::Yes).await,
        Command::Reject(options) => decide::run(context, &listener, options, decide::Answer::No).await,
        Command::Request(options) => request::run(context, &listener, options).await,
        Command::Withdraw { id } => request::withdraw(context, &listener, id).await,
        Command::Comment { id, text } => request::comment(context, &listener, id, text).await,
        Command::People(page) => {
            listener.told(context, &page.of(listener.get(&["users"])), show::people).await
        }
        Command::Assign { id, person } => people::assign(context, &listener, id, &person).await,
        Command::Delegate { person, until } => people::delegate(context, &listener, person.zip(until)).await,
        Command::Messages(options) => messages::run(context, &listener, options).await,
        Command::Proof { id, out } => prove(context, &listener, id, &out).await,
        Command::Audit { id: Some(id), .. } => {
            let call = listener.get(&["audit", "instance", &id.to_string()]);
            listener.told(context, &call, show::trail).await
        }
        Command::Audit { id: None, csv: false, page } => {
            listener.told(context, &page.of(listener.get(&["audit"])), show::trail).await
        }
        Command::Audit { id: None, csv: true, page } => audit::export(context, &listener, page).await,
    }
}

impl Listener {
    fn get(&self, path: &[&str]) -> Call {
        self.of(Call::get(&[API.as_slice(), path].concat()))
    }

    fn post(&self, path: &[&str], body: &Value) -> Result<Call, Failure> {
        Ok(self.of(Call::post(&[API.as_slice(), path].concat(), body)?))
    }

    fn of(&self, call: Call) -> Call {
        match self.organization {
            Some(organization) => call.header("x-organization-id", organization),
            None => call,
        }
    }

    /// Makes a call, or prints it with `--curl`.
    async fn call(&self, context: &Context, call: &Call) -> Result<Option<String>, Failure> {
        let client = context.client_at(&self.approvals_url)?;
        if context.prints(&client, call) {
            return Ok(None);
        }
        Ok(Some(client.text(call).await?))
    }

    /// Makes a call and shows what it answers.
    async fn told(
        &self,
        context: &Context,
        call: &Call,
        show: impl FnOnce(&Value) -> Result<(), Failure>,
    ) -> Outcome {
        match self.call(context, call).await? {
            Some(text) => told(context, &text, show),
            None => Ok(Exit::Done),
        }
    }
}

/// Shows an answer: as it came, or as a person reads it.
fn told(context: &Context, text: &str, show: impl FnOnce(&Value) -> Result<(), Failure>) -> Outcome {
    if context.is_json() {
        output::line(text)?;
        return Ok(Exit::Done);
    }
    let answer: Value = answers::parse(text)?;
    show(&answer["data"])?;
    output::next_page(match &answer["next"] {
        Value::Null => None,
        Value::String(cursor) => Some(cursor.clone()),
        cursor => Some(cursor.to_string()),
    });
    Ok(Exit::Done)
}

async fn sign_in(context: &Context, listener: &Listener, login: &str) -> Outcome {
    let organization = listener
        .organization
        .ok_or_else(|| Failure::usage("the organization is missing").next("name it with --organization"))?;
    let mut password = String::new();
    let read = io::stdin().lock().read_line(&mut password);
    read.map_err(|error| Failure::usage(format!("cannot read the password: {error}")))?;
    let body =
        |password: &str| json!({ "organizationId": organization, "login": login, "password": password });
    let given = body(password.trim_end_matches(['\r', '\n']));
    let call = listener.post(&["auth", "login"], &given)?.shown_as(&body("********"))?;
    let Some(text) = listener.call(context, &call).await? else { return Ok(Exit::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(Exit::Done);
    }
    let signed_in: Value = answers::parse(&text)?;
    output::line(signed_in["data"]["token"].as_str().unwrap_or_default())?;
    output::talk("use it as the API key: `export BOWLINE_API_KEY=TOKEN`");
    Ok(Exit::Done)
}

/// Publishes a workflow, or has it checked.
async fn send(context: &Context, listener: &Listener, file: &Path, action: &[&str]) -> Outcome {
    let workflow = json_value(&read_document(file)?)
        .map_err(|error| Failure::usage(format!("{} is no JSON: {error}", file.display())))?;
    let call = listener.post(&[["workflows"].as_slice(), action].concat(), &workflow)?.shown_as_file(file);
    let Some(text) = listener.call(context, &call).await? else { return Ok(Exit::Done) };
    let answer: Value = answers::parse(&text)?;
    let problems = answer["data"]["problems"].as_array().cloned().unwrap_or_default();
    match context.is_json() {
        true => output::line(&text)?,
        false if !action.is_empty() => show::problems(&problems)?,
        false => show::workflows(&json!([answer["data"]]))?,
    }
    Ok(if problems.is_empty() { Exit::Done } else { Exit::No })
}

async fn prove(context: &Context, listener: &Listener, id: Uuid, out: &Path) -> Outcome {
    // A GET changes nothing, and events that no commitment covers yet need one.
    let call = listener.post(&["compliance-proofs", "instance", &id.to_string()], &json!({}))?;
    let Some(text) = listener.call(context, &call).await? else { return Ok(Exit::Done) };
    let Answer { data } = answers::parse(&text)?;
    fs::write(out, data.get())
        .map_err(|error| Failure::usage(format!("cannot write {}: {error}", out.display())))?;
    output::talk(&format!("written; check it with `bowline verify approval {}`", out.display()));
    Ok(Exit::Done)
}
