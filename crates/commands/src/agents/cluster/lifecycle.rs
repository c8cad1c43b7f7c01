//! `cluster stop --all`, `cluster start`, and the dump of an emergency stop.
//!
//! Stopped members serve no API, so `start` reaches them on the cluster port with the local member's certificate. A node without
//! peers is stopped and started as a process instead.

use std::path::Path;
use std::time::Duration;

use bowline_coordinator::responses::{MemberStatus, NodeClusterStatus};
use bowline_coordinator::standby::{self, MemberRunState};
use bowline_coordinator::{SavedMemberSettings, saved_member};
use bowline_node::{
    BackupSource, BackupStorageLocation, Config, CreateBackupOptions, DataFolder, SubsystemFileSource,
    create_backup,
};
use bowline_runtime::{Clock as _, SystemClock};
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use serde_json::json;

use super::{
    CommandSession, POLL_INTERVAL, is_active, join_names, print_response, require_cluster, run_operation,
};
use crate::agents::{local_settings, process};

const STOP_TIME_MAX: Duration = Duration::from_secs(90);
const LAUNCH_TIME_MAX: Duration = Duration::from_secs(30);
const START_TIME_MAX: Duration = Duration::from_secs(600);

/// Returns the member saved in the local data folder, if it has peers or was stopped with the cluster.
pub(super) fn local_member(
    session: &CommandSession<'_>,
) -> Result<Option<SavedMemberSettings>, CommandError> {
    let data = session.api.context.data_folder();
    if !session.api.context.is_local() || !data.join(bowline_coordinator::NAME).exists() {
        return Ok(None);
    }
    let member = saved_member(data).map_err(|error| CommandError::usage(error.to_string()))?;
    Ok(member.filter(|member| !member.peers.is_empty() || standby::is_stopped(data)))
}

pub async fn stop_all(session: &CommandSession<'_>) -> CommandResult {
    let member = local_member(session)?;
    // A single node is stopped by a signal, which also works if its API hangs.
    if member.is_none()
        && session.api.context.is_local()
        && process::is_locked(session.api.context.data_folder())
    {
        return process::stop(session).await;
    }
    match session.api.cluster_status().await {
        Ok(Some(status)) if status.members.len() > 1 => {}
        Err(_)
            if standby::is_stopped(session.api.context.data_folder())
                && let Some(member) = &member =>
        {
            return confirm_stopped(member).await;
        }
        Err(failure) if member.is_some() || !session.api.context.is_local() => return Err(failure),
        _ => return process::stop(session).await,
    }
    let result = run_operation(session, "stop", json!({})).await?;
    if let Some(member) = &member {
        for node in &result.nodes {
            let is_stopped = async || {
                standby::state(member, node).await.is_ok_and(|state| state != MemberRunState::Running)
            };
            wait_until(STOP_TIME_MAX, &format!("{node} has not stopped"), is_stopped).await?;
        }
    } else {
        output::print_message(
            "note: waiting for the members and starting them both require a member's machine and data folder",
        );
    }
    let verb = if member.is_some() { "Stopped" } else { "Stopping" };
    print_response(
        session,
        &result.document,
        vec![format!("{verb} {}; `cluster start` starts them again", join_names(&result.nodes))],
    )?;
    Ok(if result.silent.is_empty() { CommandExitCode::Done } else { CommandExitCode::No })
}

async fn confirm_stopped(member: &SavedMemberSettings) -> CommandResult {
    for node in member.peers.keys() {
        match standby::state(member, node).await {
            Ok(MemberRunState::Running) => {
                return Err(CommandError::negative_result(format!(
                    "this node is stopped, but {node} is running"
                ))
                .with_hint("run this command there"));
            }
            Ok(_) => {}
            Err(error) => output::print_message(&format!("warning: no response from {node}: {error}")),
        }
    }
    output::print_message("the cluster is already stopped");
    Ok(CommandExitCode::Done)
}

pub(super) async fn start(session: &CommandSession<'_>, force: bool) -> CommandResult {
    let Some(member) = local_member(session)? else { return process::start(session).await };
    let data = session.api.context.data_folder();
    let responds = async || standby::state(&member, &member.name).await.is_ok();
    if !responds().await && !process::is_locked(data) {
        process::launch(data)?;
    }
    wait_until(LAUNCH_TIME_MAX, "this machine's node has not started", responds).await?;
    let started = standby::start_all(&member, force)
        .await
        .map_err(|error| CommandError::negative_result(error.to_string()))?;
    if let Some(founder) = &started.founder {
        output::print_message(&format!(
            "{founder} was restored; the other nodes rebuild from it, and get agents with `cluster rebalance`"
        ));
    }
    if !started.silent.is_empty() {
        session.api.warn(format!("no response from {}", started.silent.join(", ")));
        if started.founder.is_none() && started.silent.len() >= started.nodes.len() {
            return Err(CommandError::negative_result("too few nodes are running to form a majority")
                .with_hint("start the other nodes' processes, and repeat this command"));
        }
    }
    until_caught_up(session, started.nodes.len()).await?;
    let result =
        json!({ "nodes": started.nodes, "silent": started.silent, "restored_from": started.founder });
    print_response(session, &result, vec![format!("Started {}", started.nodes.join(", "))])
}

async fn until_caught_up(session: &CommandSession<'_>, nodes: usize) -> Result<(), CommandError> {
    let is_settled = |member: &&MemberStatus| {
        is_active(member)
            || matches!(member.standing, Some(NodeClusterStatus::Isolated | NodeClusterStatus::Damaged))
    };
    let is_over = async || match require_cluster(session).await {
        Ok(status) => status.members.iter().filter(is_settled).count() >= nodes,
        Err(failure) => failure.exit != CommandExitCode::Unreachable,
    };
    if wait_until(LAUNCH_TIME_MAX, "", is_over).await.is_err() {
        if !process::is_locked(session.api.context.data_folder()) {
            return Err(CommandError::new(
                CommandExitCode::Unreachable,
                "this machine's node has exited instead of starting",
            )
            .with_hint("see its log; after a restore, check BOWLINE_SECRETS_KEY"));
        }
        output::print_message(&format!(
            "waiting until {} reports that all nodes have caught up",
            session.api.context.server()
        ));
        wait_until(START_TIME_MAX, "some nodes have not caught up", is_over).await?;
    }
    require_cluster(session).await.map(drop)
}

/// Adds a backup to the dump of a stopped member, because the member's raw files can be opened only within
/// its cluster.
pub async fn back_up(data: &Path, folder: &Path) -> Result<(), CommandError> {
    let config = Config {
        data: data.to_owned(),
        ..Config::load(None).map_err(|error| CommandError::usage(error.to_string()))?
    };
    let source = config
        .store
        .url
        .clone()
        .map_or_else(|| BackupSource::Sqlite(DataFolder::database_in(data)), BackupSource::Postgres);
    let options = CreateBackupOptions {
        source,
        data: data.to_owned(),
        has_clear_keys: false,
        is_scheduled: false,
        recipients: local_settings::recipients()?,
        files: Some(SubsystemFileSource::Folder(Box::new(config))),
        now: SystemClock.now(),
    };
    let created =
        create_backup(&BackupStorageLocation::Folder(folder.to_owned()), &options, &mut |_, _| {}).await;
    let id = created.map_err(crate::operate::backup::to_failure)?.id;
    output::print_message(&format!(
        "to return to this state later: caxton backup restore --id {id} --destination {}",
        folder.display()
    ));
    Ok(())
}

async fn wait_until(
    time_max: Duration,
    problem: &str,
    is_done: impl AsyncFn() -> bool,
) -> Result<(), CommandError> {
    let polling = async {
        while !is_done().await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(time_max, polling).await.map_err(|_| {
        CommandError::new(CommandExitCode::Unreachable, format!("{problem} within {} s", time_max.as_secs()))
            .with_hint("see the nodes' logs")
    })
}
