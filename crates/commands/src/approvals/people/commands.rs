//! The commands that list, add, change and invite people, and that set delegations.
//!
//! They send only the options that were given; the node validates the values and the caller's rights.

use bowline_approvals::responses::{InvitationResponse, PersonProfileResponse};
use bowline_client::Call;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandResult};
use bowline_terminal::output;
use bowline_terminal::response::to_plain_text;
use bowline_types::{AgentId, Timestamp};
use clap::{Args, Subcommand};
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::{find, import, passkeys, sign_in};
use crate::approvals::{API_PREFIX, ApprovalPageArgs, ApprovalsConnectionArgs};

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(in crate::approvals) enum Command {
    /// List the people of the organization; the default
    List(ApprovalPageArgs),
    /// Add a person (administrators only)
    Add(NewPersonArgs),
    /// Change or deactivate a person (administrators only)
    Update(PersonChangeArgs),
    /// Create and update people from a CSV file (administrators only)
    Import(import::Options),
    /// List, revoke or reset a person's passkeys
    Passkeys(passkeys::Options),
    /// Print a single-use invitation with which a person chooses a password (administrators only)
    Invite {
        /// The person's name, login or ID
        person: String,
    },
    /// Delegate your decisions during an absence; omit the person to end the delegation
    Delegate(DelegationArgs),
}

#[derive(Debug, Args)]
pub(in crate::approvals) struct NewPersonArgs {
    /// The name to sign in with
    login: String,
    /// The person's own signing key, as printed by `bowline approvals key`
    #[arg(long, value_name = "KEY")]
    public_key: Option<String>,
    #[command(flatten)]
    profile: PersonProfileArgs,
}

#[derive(Debug, Args)]
pub(in crate::approvals) struct PersonChangeArgs {
    /// The person's name, login or ID
    person: String,
    /// Whether the person may sign in and act
    #[arg(long, value_name = "BOOL")]
    active: Option<bool>,
    /// Change the person only if they still have this `version`, as shown by `people --output json`
    #[arg(long, value_name = "N")]
    if_version: Option<u64>,
    #[command(flatten)]
    profile: PersonProfileArgs,
}

#[derive(Debug, Args)]
pub(in crate::approvals) struct PersonProfileArgs {
    /// The display name; a new person's defaults to the login
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// All roles, separated by commas; '' removes them
    #[arg(long, value_name = "ROLES")]
    roles: Option<String>,
    /// The manager's name, login or ID; '' removes the manager
    #[arg(long, value_name = "PERSON")]
    manager: Option<String>,
    /// The department; '' removes it
    #[arg(long, value_name = "NAME")]
    department: Option<String>,
    /// The address, which turns the person's notifications on; '' removes it
    #[arg(long, value_name = "ADDRESS")]
    email: Option<String>,
    /// Read a password for the person from standard input
    #[arg(long)]
    password_stdin: bool,
}

#[derive(Debug, Args)]
pub(in crate::approvals) struct DelegationArgs {
    /// The person's name or id
    #[arg(requires = "until")]
    person: Option<String>,
    /// When the delegation starts, or its first day in UTC [default: now]
    #[arg(long, value_name = "TIME", requires = "person", value_parser = |text: &str| parse_time_or_date(text, "00:00:00"))]
    from: Option<Timestamp>,
    /// When the delegation ends, such as 2026-08-31T08:00:00Z, or its last day in UTC
    #[arg(long, value_name = "TIME", requires = "person", value_parser = |text: &str| parse_time_or_date(text, "23:59:59"))]
    until: Option<Timestamp>,
    /// Set or end this person's delegation instead of your own (administrators only)
    #[arg(long = "for", value_name = "PERSON")]
    absent: Option<String>,
}

pub(in crate::approvals) async fn run(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    command: Command,
) -> CommandResult {
    match command {
        Command::List(page) => {
            listener.call_and_print(context, &page.add_to(listener.get(&["users"])), show).await
        }
        Command::Add(NewPersonArgs { login, public_key, profile }) => {
            context.reject_curl()?;
            let mut body = json!({ "login": login, "name": login, "publicKey": public_key });
            profile.add_to(&mut body, context, listener).await?;
            save(context, listener, &listener.post(&["users"], &body)?, &body).await
        }
        Command::Update(PersonChangeArgs { person, active, if_version, profile }) => {
            context.reject_curl()?;
            let mut body = active.map_or_else(|| json!({}), |active| json!({ "isActive": active }));
            profile.add_to(&mut body, context, listener).await?;
            if body == json!({}) {
                return Err(CommandError::usage("nothing to change")
                    .with_hint("pass an option such as --roles or --manager"));
            }
            if let Some(version) = if_version {
                body["version"] = version.into();
            }
            let id = find(context, listener, &person).await?.id.to_string();
            let call = Call::patch(&[API_PREFIX.as_slice(), &["users", &id]].concat(), &body)?;
            save(context, listener, &listener.add_organization_header(call), &body).await
        }
        Command::Import(options) => import::run(context, listener, options).await,
        Command::Passkeys(options) => passkeys::run(context, listener, options).await,
        Command::Invite { person } => {
            context.reject_curl()?;
            let id = find(context, listener, &person).await?.id.to_string();
            let call = listener.post(&["users", &id, "invite"], &json!({}))?;
            listener
                .call_and_print(context, &call, |data: InvitationResponse| output::line(&data.invitation))
                .await
        }
        Command::Delegate(delegation) => delegate(context, listener, delegation).await,
    }
}

async fn save(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    call: &Call,
    body: &Value,
) -> CommandResult {
    let exit = listener.call_and_print(context, call, |person| show(vec![person])).await?;
    if body["email"].is_string() {
        import::warn_without_sender(context, listener).await;
    }
    Ok(exit)
}

impl PersonProfileArgs {
    async fn add_to(
        self,
        body: &mut Value,
        context: &CommandContext,
        listener: &ApprovalsConnectionArgs,
    ) -> Result<(), CommandError> {
        if let Some(name) = self.name {
            body["name"] = json!(name);
        }
        if let Some(roles) = self.roles {
            body["roles"] = json!([roles]);
        }
        match self.manager.as_deref() {
            Some("") => body["managerId"] = Value::Null,
            Some(manager) => body["managerId"] = json!(find(context, listener, manager).await?.id),
            None => {}
        }
        if let Some(department) = self.department {
            body["department"] = if department.is_empty() { Value::Null } else { json!(department) };
        }
        if let Some(email) = self.email {
            body["email"] = if email.is_empty() { Value::Null } else { json!(email) };
        }
        if self.password_stdin {
            body["password"] = json!(sign_in::read_password()?);
        }
        Ok(())
    }
}

async fn delegate(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    delegation: DelegationArgs,
) -> CommandResult {
    context.reject_curl()?;
    let DelegationArgs { person, from, until, absent } = delegation;
    let (id, whom) = match absent {
        Some(absent) => {
            find(context, listener, &absent).await.map(|known| (known.id.to_string(), known.name))?
        }
        None => ("me".to_owned(), "you".to_owned()),
    };
    let path = [API_PREFIX.as_slice(), &["users", &id, "delegate"]].concat();
    let (call, summary) = match person.zip(until) {
        Some((person, until)) => {
            let delegate = find(context, listener, &person).await?;
            let mut body = json!({ "userId": delegate.id, "until": until });
            if let Some(from) = from {
                body["from"] = json!(from);
            }
            let start = from.map(|from| format!(" from {from}")).unwrap_or_default();
            (Call::put(&path, &body)?, format!("{} decides for {whom}{start} until {until}", delegate.name))
        }
        None => (Call::delete(&path), format!("no delegate is set for {whom}")),
    };
    listener
        .call_and_print(context, &listener.add_organization_header(call), |_: IgnoredAny| {
            output::line(&summary)
        })
        .await
}

/// Parses a timestamp, or a date, which gets the given time of day.
fn parse_time_or_date(text: &str, time_of_day: &str) -> Result<Timestamp, &'static str> {
    let parsed = text.parse().or_else(|_| format!("{text}T{time_of_day}Z").parse());
    parsed.map_err(|_| "expected a date such as 2030-08-31, or a time such as 2030-08-31T08:00:00Z")
}

/// Prints a list of people. A manager who is not in the list is shown by ID.
fn show(people: Vec<PersonProfileResponse>) -> Result<(), CommandError> {
    let name_of = |id: AgentId| {
        let name = people.iter().find_map(|other| match other {
            PersonProfileResponse::Whole(other) => (other.id == id).then(|| other.name.clone()),
            PersonProfileResponse::Named(other) => (other.id == id).then(|| other.name.clone()),
        });
        name.unwrap_or_else(|| id.to_string())
    };
    let row = |person: &PersonProfileResponse| match person {
        PersonProfileResponse::Whole(one) => [
            one.id.to_string(),
            one.name.clone(),
            one.is_active.to_string(),
            one.roles.iter().map(String::as_str).collect::<Vec<_>>().join(","),
            to_plain_text(&one.department),
            one.manager_id.map(name_of).unwrap_or_default(),
            one.login.clone(),
        ],
        PersonProfileResponse::Named(one) => [
            one.id.to_string(),
            one.name.clone(),
            one.is_active.to_string(),
            String::new(),
            String::new(),
            String::new(),
            String::new(),
        ],
    };
    output::table(
        ["id", "name", "may act", "roles", "department", "manager", "login"],
        people.iter().map(row),
    )
}
