//! `bowline apply`: creates or updates the resources of one file, by name.
//!
//! Planning only reads, and covers the whole file before the first write. The writes are not one transaction: after a failure,
//! applying the file again continues with what still differs. What the file created and no longer names is disabled after all writes,
//! or deleted with `--prune`.

#[cfg(feature = "triggers")]
mod actions;
#[cfg(feature = "agents")]
mod agents;
mod api;
#[cfg(feature = "chain")]
mod contracts;
mod difference;
mod file;
#[cfg(feature = "triggers")]
mod inbound;
mod inventory;
#[cfg(feature = "triggers")]
mod mcp_servers;
mod orphans;
mod quotas;
#[cfg(feature = "triggers")]
mod references;
mod schemas;
#[cfg(feature = "triggers")]
mod triggers;
mod variables;
#[cfg(feature = "approvals")]
mod workflows;

use std::path::PathBuf;
use std::rc::Rc;

use bowline_files::StructuredDocument;
use bowline_gateway::responses::{QuotaDemand, WriteCheck};
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_types::TenantId;
use clap::Args;
use serde_json::{Value, json};

use self::api::ApplyApiClient;
use self::difference::{FieldDifference, differences};
use self::file::{ApplyResourceKind, DeclaredResource};
use self::inventory::AppliedResourceInventory;
use self::orphans::{OrphanChange, OrphanedResource};
use self::quotas::PlannedQuotaUsage;
use self::variables::ExpandedVariables;

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The YAML, JSON or TOML file, or - for standard input; ${NAME} inserts an environment variable
    #[arg(long, short, value_name = "FILE")]
    file: PathBuf,
    /// Validate the file and show the differences without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Delete the resources that this file created and no longer names, instead of disabling them
    #[arg(long)]
    prune: bool,
    /// Write the resources that contain secrets even if nothing has changed
    #[arg(long)]
    update_secrets: bool,
    /// The organization [default: the API key's, or the saved tenant]
    #[arg(long, env = "BOWLINE_ORGANIZATION", value_name = "UUID")]
    organization: Option<TenantId>,
}

/// The `approval` of a named action, which its response type holds as plain JSON.
#[cfg(any(feature = "approvals", feature = "triggers"))]
#[derive(serde::Deserialize)]
pub(crate) struct ApprovalRule {
    /// The workflow's name or ID.
    pub(crate) workflow: Option<String>,
    /// The reviewers' role, if it has no workflow.
    #[cfg(feature = "triggers")]
    pub(crate) role: Option<String>,
}

/// What applying one resource would do. It has no `Debug`, because the body holds secrets.
#[derive(Default)]
struct ResourcePlan {
    /// The resource as the node returned it, if it exists.
    stored: Option<Value>,
    /// The request that creates or updates it.
    body: Value,
    differences: Vec<FieldDifference>,
    has_secrets: bool,
    /// Whether it is an agent that an earlier run has stopped.
    needs_resume: bool,
    warnings: Vec<String>,
    /// The quotas that the write would consume. Empty if no write is needed.
    quotas: Vec<QuotaDemand>,
}

impl ResourcePlan {
    /// Compares `desired` with the stored resource, which `comparable` converts to the same form.
    fn new(
        stored: Option<Value>,
        body: Value,
        desired: &Value,
        comparable: impl FnOnce(&Value) -> Value,
    ) -> Self {
        let differences = stored.as_ref().map(|stored| differences(&comparable(stored), desired));
        Self { stored, body, differences: differences.unwrap_or_default(), ..Self::default() }
    }

    fn is_needed(&self, updates_secrets: bool) -> bool {
        self.stored.is_none() || !self.differences.is_empty() || (self.has_secrets && updates_secrets)
    }

    /// Whether the node must check the write. Only it can tell whether a secret has changed.
    fn needs_check(&self) -> bool {
        self.is_needed(true)
    }

    fn accept_check(&mut self, api: &ApplyApiClient, check: WriteCheck) {
        if check.changes_settings && !self.is_needed(false) {
            self.differences.push(FieldDifference::hidden("secrets"));
        }
        if self.is_needed(api.updates_secrets) {
            self.quotas = check.quotas;
        }
    }

    /// Asks the node to validate the write at `path`, if the write may be needed.
    async fn validated_by_node(mut self, api: &ApplyApiClient, path: &[&str]) -> Result<Self, CommandError> {
        if self.needs_check() {
            let check = api.check(path, &self.body).await?;
            self.accept_check(api, check);
        }
        Ok(self)
    }
}

pub(crate) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    context.reject_curl()?;
    let document = Rc::new(StructuredDocument::read(&options.file)?);
    let mut content = document.value()?;
    let variables = ExpandedVariables::expand(&mut content, &|name| std::env::var(name).ok())
        .map_err(|problem| CommandError::usage(document.with_location(&problem)))?;
    Box::pin(apply(context, &options, content, &document, &variables)).await.map_err(|failure| CommandError {
        cause: variables.redact(&failure.cause),
        hint: failure.hint.as_deref().map(|next| variables.redact(next)),
        ..failure
    })
}

async fn apply(
    context: &CommandContext,
    options: &Options,
    mut content: Value,
    document: &Rc<StructuredDocument>,
    variables: &ExpandedVariables,
) -> CommandResult {
    let identity = inventory::record_name(file::take_id(&mut content)?, &options.file);
    let mut resources = file::resources(content, document, &options.file)?;
    #[cfg(feature = "triggers")]
    for resource in &resources {
        let checked = actions::check_variables(resource, variables);
        checked.map_err(|failure| resource.annotate_failure(failure, "nothing was changed"))?;
    }
    let api = ApplyApiClient::connect(context, options).await?;
    #[cfg(feature = "triggers")]
    let servers = mcp_servers::ExpandedMcpServers::expand(&api, &mut resources).await?;
    #[cfg(feature = "triggers")]
    let withdrawn = servers.withdrawn.as_slice();
    #[cfg(not(feature = "triggers"))]
    let withdrawn: &[OrphanedResource] = &[];
    let mut inventory = AppliedResourceInventory::load(&api, identity, options.prune).await?;
    let mut orphans = inventory.orphans(&api, &resources).await?;
    orphans.retain(|orphan| !withdrawn.iter().any(|old| old.kind == orphan.kind && old.name == orphan.name));
    for resource in &mut resources {
        let has_switch = matches!(resource.kind, ApplyResourceKind::Trigger | ApplyResourceKind::Endpoint);
        if has_switch && inventory.has_disabled(resource) && resource.definition.get("enabled").is_none() {
            resource.definition["enabled"] = true.into();
        }
    }
    let pruned: Vec<_> = orphans.iter().filter(|orphan| orphan.prune_blocker.is_none()).collect();
    let mut plans = plan_file(&api, &resources, &pruned).await?;
    for (resource, plan) in resources.iter().zip(&mut plans) {
        let is_stopped = plan.stored.as_ref().is_some_and(|stored| stored["state"] == "stopped");
        plan.needs_resume = is_stopped && inventory.has_disabled(resource);
    }
    let mut reports = Vec::new();
    let mut orphan_reports = Vec::new();
    let mut written = Vec::new();
    let execution = async {
        if !options.dry_run {
            match inventory.protect_from_pruning(&api, &resources).await {
                // A `write` key can apply triggers, but cannot change the inventory records.
                Err(failure) if failure.exit == CommandExitCode::NotAllowed => {
                    warn(variables, "another file can still prune some of these resources", &failure)
                }
                protected => protected?,
            }
        }
        #[cfg(feature = "triggers")]
        if !context.is_json() {
            servers.print(variables)?;
        }
        for old in withdrawn {
            if !options.dry_run {
                old.apply(&api, OrphanChange::Deleted).await?;
            }
            orphan_reports.push(report_orphan(context, options, old, OrphanChange::Deleted, variables)?);
        }
        for (resource, mut plan) in resources.iter().zip(plans) {
            if (plan.is_needed(options.update_secrets) || plan.needs_resume) && !options.dry_run {
                let result = Box::pin(write(&api, resource, &mut plan)).await;
                result.map_err(|failure| {
                    resource.annotate_failure(failure, "the resources before it were applied")
                })?;
                written.push((resource, plan.stored.clone()));
            }
            reports.push(report(context, options, resource, plan, variables)?);
        }
        for orphan in &mut orphans {
            let change = orphan.change(options.prune);
            if !options.dry_run {
                orphan.apply(&api, change).await?;
                orphan.is_disabled |= change == OrphanChange::Disabled;
            }
            orphan_reports.push(report_orphan(context, options, orphan, change, variables)?);
        }
        Ok::<(), CommandError>(())
    };
    let result = execution.await;
    if options.prune && result.is_ok() {
        orphans.clear();
    }
    // The inventory is recorded even after a failure, because the next run could not otherwise tell who
    // created a resource.
    if !options.dry_run
        && let Err(failure) = inventory.record(&api, &resources, &written, &orphans).await
    {
        warn(
            variables,
            "the new resources were not recorded, so removing them from the file will not disable them",
            &failure,
        );
    }
    result?;
    if context.is_json() {
        let report = json!({ "dry_run": options.dry_run, "resources": reports, "orphans": orphan_reports });
        #[cfg(feature = "triggers")]
        let report = servers.add_to_report(report, variables);
        output::line(&report.to_string())?;
    }
    Ok(CommandExitCode::Done)
}

fn warn(variables: &ExpandedVariables, consequence: &str, failure: &CommandError) {
    output::print_message(&format!("warning: {consequence}: {}", variables.redact(&failure.cause)));
}

/// Plans every resource, and fails if any of the writes or deletions would fail.
async fn plan_file(
    api: &ApplyApiClient,
    file: &[DeclaredResource],
    pruned: &[&OrphanedResource],
) -> Result<Vec<ResourcePlan>, CommandError> {
    let mut plans = Vec::new();
    let mut quotas = PlannedQuotaUsage::default();
    for resource in file {
        let planned = Box::pin(plan(api, resource, file, &plans, pruned)).await;
        let admitted = planned.and_then(|plan| quotas.admit(&plan.quotas).map(|()| plan));
        plans.push(admitted.map_err(|failure| resource.annotate_failure(failure, "nothing was changed"))?);
    }
    for orphan in pruned {
        orphan
            .check_permission(api)
            .await
            .map_err(|failure| orphan.annotate_failure(failure, "nothing was changed"))?;
    }
    Ok(plans)
}

#[allow(unreachable_patterns, unused_variables, reason = "the arms depend on the features")]
async fn plan(
    api: &ApplyApiClient,
    resource: &DeclaredResource,
    file: &[DeclaredResource],
    earlier: &[ResourcePlan],
    pruned: &[&OrphanedResource],
) -> Result<ResourcePlan, CommandError> {
    #[cfg(feature = "triggers")]
    references::check(api, resource, file, pruned).await?;
    match resource.kind {
        ApplyResourceKind::Schema => schemas::plan(api, resource).await,
        #[cfg(feature = "approvals")]
        ApplyResourceKind::Workflow => workflows::plan(api, resource, file, pruned).await,
        #[cfg(feature = "chain")]
        ApplyResourceKind::Contract => contracts::plan(api, resource, earlier).await,
        #[cfg(feature = "agents")]
        ApplyResourceKind::Agent => agents::plan(api, resource, file).await,
        #[cfg(feature = "triggers")]
        ApplyResourceKind::Endpoint => triggers::plan_endpoint(api, resource).await,
        #[cfg(feature = "triggers")]
        ApplyResourceKind::Trigger => triggers::plan_trigger(api, resource).await,
        #[cfg(feature = "triggers")]
        ApplyResourceKind::Setting => actions::plan_setting(api, resource, file).await,
        #[cfg(feature = "triggers")]
        ApplyResourceKind::Action => actions::plan(api, resource, file).await,
        #[cfg(feature = "triggers")]
        ApplyResourceKind::InboundSource => inbound::plan(api, resource).await,
        kind => Err(kind.unsupported_error()),
    }
}

#[allow(unreachable_patterns, reason = "the arms depend on the features")]
async fn write(
    api: &ApplyApiClient,
    resource: &DeclaredResource,
    plan: &mut ResourcePlan,
) -> Result<(), CommandError> {
    match resource.kind {
        ApplyResourceKind::Schema => schemas::write(api, plan).await,
        #[cfg(feature = "approvals")]
        ApplyResourceKind::Workflow => workflows::write(api, plan).await,
        #[cfg(feature = "chain")]
        ApplyResourceKind::Contract => contracts::write(api, plan).await,
        #[cfg(feature = "agents")]
        ApplyResourceKind::Agent => agents::write(api, plan).await,
        #[cfg(feature = "triggers")]
        ApplyResourceKind::Endpoint | ApplyResourceKind::Trigger => {
            triggers::write(api, resource.kind, plan).await
        }
        #[cfg(feature = "triggers")]
        ApplyResourceKind::Setting | ApplyResourceKind::Action | ApplyResourceKind::InboundSource => {
            actions::write(api, resource, plan).await
        }
        kind => Err(kind.unsupported_error()),
    }
}

/// Returns one resource's result as JSON, and prints it unless JSON is the output format.
fn report(
    context: &CommandContext,
    options: &Options,
    resource: &DeclaredResource,
    plan: ResourcePlan,
    variables: &ExpandedVariables,
) -> Result<Value, CommandError> {
    let is_needed = plan.is_needed(options.update_secrets) || plan.needs_resume;
    let change = match plan.stored {
        None => "created",
        Some(_) if is_needed => "updated",
        Some(_) => "unchanged",
    };
    let kind = resource.kind.noun();
    let name = variables.redact(&resource.name);
    let differences: Vec<_> =
        plan.differences.iter().map(|difference| difference.describe(variables)).collect();
    let warnings: Vec<_> = plan.warnings.iter().map(|warning| variables.redact(warning)).collect();
    if !context.is_json() {
        let tense = if options.dry_run && is_needed { "would be " } else { "" };
        output::line(&format!("{kind} {name}: {tense}{change}"))?;
        differences.iter().try_for_each(|difference| output::line(&format!("  {difference}")))?;
        output::flush()?;
        warnings
            .iter()
            .for_each(|warning| output::print_message(&format!("warning: {kind} {name}: {warning}")));
    }
    Ok(
        json!({ "kind": kind, "name": name, "change": change, "differences": differences, "warnings": warnings }),
    )
}

/// Like [`report`], for a resource that the file no longer names.
fn report_orphan(
    context: &CommandContext,
    options: &Options,
    orphan: &OrphanedResource,
    change: OrphanChange,
    variables: &ExpandedVariables,
) -> Result<Value, CommandError> {
    let kind = orphan.kind.noun();
    let name = variables.redact(&orphan.name);
    let (change, reason) = match change {
        OrphanChange::Deleted => ("deleted", None),
        OrphanChange::Disabled => ("disabled", None),
        OrphanChange::Kept(reason) => ("kept", Some(reason)),
    };
    if !context.is_json() {
        output::line(&match reason {
            Some(reason) => format!("{kind} {name}: no longer in the file, but kept; {reason}"),
            None if options.dry_run => format!("{kind} {name}: would be {change}"),
            None => format!("{kind} {name}: {change}"),
        })?;
    }
    if reason.is_none() && orphan.kind == ApplyResourceKind::Action {
        output::print_message(&format!("warning: removing the action {name} cancels its unsent calls"));
    }
    Ok(json!({ "kind": kind, "name": name, "change": change, "reason": reason }))
}
