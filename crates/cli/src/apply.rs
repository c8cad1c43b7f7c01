//! `bowline apply`: creates or updates the resources of one file, by name.
//!
//! Planning only reads, and covers the whole file before the first write. The writes are not one transaction: after a failure,
//! applying the file again continues with what still differs. Nothing is ever deleted.

#[cfg(feature = "agents")]
mod agents;
mod api;
#[cfg(feature = "chain")]
mod contracts;
mod difference;
mod file;
#[cfg(feature = "triggers")]
mod references;
mod schemas;
#[cfg(feature = "triggers")]
mod triggers;
mod variables;
#[cfg(feature = "approvals")]
mod workflows;

use std::path::PathBuf;

use bowline_files::Document;
use bowline_types::TenantId;
use clap::Args;
use serde_json::{Value, json};

use self::api::Api;
use self::difference::{Difference, differences};
use self::file::{Kind, Resource};
use self::variables::Variables;
use crate::terminal::context::Context;
use crate::terminal::exit::{Exit, Failure, Outcome};
use crate::terminal::output;

/// `bowline apply`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The YAML, JSON or TOML file, or - for standard input; ${NAME} inserts an environment variable
    #[arg(long, short, value_name = "FILE")]
    file: PathBuf,
    /// Validate the file and show the differences without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Also update resources that contain secrets, which cannot be compared with the stored ones
    #[arg(long)]
    update_secrets: bool,
    /// The organization [default: the API key's, or the saved tenant]
    #[arg(long, env = "BOWLINE_ORGANIZATION", value_name = "UUID")]
    organization: Option<TenantId>,
}

/// What applying one resource would do. It has no `Debug`, because the body holds secrets.
#[derive(Default)]
struct Plan {
    /// The resource as the node returned it, if it exists.
    stored: Option<Value>,
    /// The request that creates or updates it.
    body: Value,
    differences: Vec<Difference>,
    has_secrets: bool,
    warnings: Vec<String>,
}

impl Plan {
    /// Compares `desired` with the stored resource, which `comparable` brings into the same form.
    fn new(
        stored: Option<Value>,
        body: Value,
        desired: &Value,
        comparable: impl FnOnce(&Value) -> Value,
    ) -> Self {
        let differences = stored.as_ref().map(|stored| differences(&comparable(stored), desired));
        Self { stored, body, differences: differences.unwrap_or_default(), ..Self::default() }
    }

    fn is_needed(&self, options: &Options) -> bool {
        self.stored.is_none() || !self.differences.is_empty() || (self.has_secrets && options.update_secrets)
    }
}

pub(crate) async fn run(context: &Context, options: Options) -> Outcome {
    context.refuse_curl()?;
    let mut content = Document::read(&options.file)?.value()?;
    let variables =
        Variables::expand(&mut content, &|name| std::env::var(name).ok()).map_err(Failure::usage)?;
    Box::pin(apply(context, &options, content, &variables)).await.map_err(|failure| Failure {
        cause: variables.redact(&failure.cause),
        next: failure.next.as_deref().map(|next| variables.redact(next)),
        ..failure
    })
}

async fn apply(context: &Context, options: &Options, content: Value, variables: &Variables) -> Outcome {
    let resources = file::resources(content, &options.file)?;
    let api = Api::connect(context, options.organization).await?;
    let mut plans = Vec::new();
    for resource in &resources {
        let planned = Box::pin(plan(&api, resource, &resources)).await;
        plans.push(planned.map_err(|failure| resource.failed(failure, "nothing was changed"))?);
    }
    let mut reports = Vec::new();
    for (resource, mut plan) in resources.iter().zip(plans) {
        if plan.is_needed(options) && !options.dry_run {
            let written = Box::pin(write(&api, resource.kind, &mut plan)).await;
            written.map_err(|failure| resource.failed(failure, "the resources before it were applied"))?;
        }
        reports.push(report(context, options, (resource, plan), variables)?);
    }
    if context.is_json() {
        output::line(&json!({ "dry_run": options.dry_run, "resources": reports }).to_string())?;
    }
    Ok(Exit::Done)
}

#[allow(unreachable_patterns, unused_variables, reason = "the arms depend on the features")]
async fn plan(api: &Api, resource: &Resource, file: &[Resource]) -> Result<Plan, Failure> {
    #[cfg(feature = "triggers")]
    references::check(api, resource, file).await?;
    match resource.kind {
        Kind::Schema => schemas::plan(api, resource).await,
        #[cfg(feature = "approvals")]
        Kind::Workflow => workflows::plan(api, resource).await,
        #[cfg(feature = "chain")]
        Kind::Contract => contracts::plan(api, resource).await,
        #[cfg(feature = "agents")]
        Kind::Agent => agents::plan(api, resource).await,
        #[cfg(feature = "triggers")]
        Kind::Endpoint => triggers::plan_endpoint(api, resource).await,
        #[cfg(feature = "triggers")]
        Kind::Trigger => triggers::plan_trigger(api, resource).await,
        kind => Err(kind.unsupported()),
    }
}

#[allow(unreachable_patterns, reason = "the arms depend on the features")]
async fn write(api: &Api, kind: Kind, plan: &mut Plan) -> Result<(), Failure> {
    match kind {
        Kind::Schema => schemas::write(api, plan).await,
        #[cfg(feature = "approvals")]
        Kind::Workflow => workflows::write(api, plan).await,
        #[cfg(feature = "chain")]
        Kind::Contract => contracts::write(api, plan).await,
        #[cfg(feature = "agents")]
        Kind::Agent => agents::write(api, plan).await,
        #[cfg(feature = "triggers")]
        Kind::Endpoint | Kind::Trigger => triggers::write(api, kind, plan).await,
        kind => Err(kind.unsupported()),
    }
}

/// Returns one resource's result as JSON, and prints it unless JSON is the output format.
fn report(
    context: &Context,
    options: &Options,
    (resource, mut plan): (&Resource, Plan),
    variables: &Variables,
) -> Result<Value, Failure> {
    let is_needed = plan.is_needed(options);
    let change = match plan.stored {
        None => "created",
        Some(_) if is_needed => "updated",
        Some(_) => "unchanged",
    };
    if plan.has_secrets && !is_needed {
        plan.warnings.push("secrets were not compared; if one has changed, use --update-secrets".to_owned());
    }
    let (kind, name) = (resource.kind.noun(), variables.redact(&resource.name));
    let differences: Vec<_> =
        plan.differences.iter().map(|difference| difference.describe(variables)).collect();
    let warnings: Vec<_> = plan.warnings.iter().map(|warning| variables.redact(warning)).collect();
    if !context.is_json() {
        let tense = if options.dry_run && is_needed { "would be " } else { "" };
        output::line(&format!("{kind} {name}: {tense}{change}"))?;
        differences.iter().try_for_each(|difference| output::line(&format!("  {difference}")))?;
        output::flush()?;
        warnings.iter().for_each(|warning| output::talk(&format!("warning: {kind} {name}: {warning}")));
    }
    Ok(
        json!({ "kind": kind, "name": name, "change": change, "differences": differences, "warnings": warnings }),
    )
}
