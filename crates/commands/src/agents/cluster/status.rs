//! `cluster members|status|detect-partition|ping|watch` on a member.
//!
//! They show one node's view, so they work on both sides of a partition.

use bowline_coordinator::responses::{
    ClusterStatusReport, EventList, MemberStatus, NodeClusterStatus, PeerHealth, PingList,
};
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_terminal::response::VerbatimJson;
use serde_json::json;

use super::{
    CaxtonOutputFormat, CommandSession, POLL_INTERVAL, fetch_node_metrics, format_cpu, is_active, join_names,
    print_response, run_operation,
};
use crate::agents::api::{entries, get};
use crate::agents::node::blocking_problem;
use crate::agents::units::{MISSING_PLACEHOLDER, format_bytes, format_cell, format_duration, format_millis};

/// The number of past events that `watch` prints first, because a partition often heals before the command is
/// run.
const BACKLOG_MAX: usize = 20;

pub(super) fn members(
    session: &CommandSession<'_>,
    status: &VerbatimJson<ClusterStatusReport>,
) -> CommandResult {
    let state = |member: &MemberStatus| match member.standing {
        Some(
            standing
            @ (NodeClusterStatus::Damaged | NodeClusterStatus::Isolated | NodeClusterStatus::Removed),
        ) if member.status == PeerHealth::Alive => format_cell(&standing),
        _ if member.status == PeerHealth::Alive && member.database_problem.is_some() => {
            "not-ready".to_owned()
        }
        _ => format_cell(&member.status),
    };
    let members = status.members.iter();
    let list = &status.document["members"];
    if session.format == CaxtonOutputFormat::Wide {
        let row = |member: &MemberStatus| {
            let [node, address, agents, role, version] = [
                format_cell(&member.node),
                format_cell(&member.address),
                format_cell(&member.agents),
                format_cell(&member.role),
                format_cell(&member.version),
            ];
            let memory = member.memory_bytes.map_or_else(|| MISSING_PLACEHOLDER.to_owned(), format_bytes);
            [node, state(member), address, agents, format_cpu(member.cpu_percent), memory, role, version]
        };
        session.format.print_rows(
            &status.document,
            list,
            &["NODE-ID", "STATUS", "ADDRESS", "AGENTS", "CPU", "MEMORY", "ROLE", "VERSION"],
            members.map(row),
        )?;
    } else {
        let row = |member: &MemberStatus| {
            let seen = member.last_seen_secs.map_or_else(
                || MISSING_PLACEHOLDER.to_owned(),
                |secs| format!("{} ago", format_duration(secs)),
            );
            [format_cell(&member.node), state(member), seen, format_cell(&member.agents)]
        };
        session.format.print_rows(
            &status.document,
            list,
            &["NODE-ID", "STATUS", "LAST-SEEN", "AGENTS"],
            members.map(row),
        )?;
    }
    Ok(CommandExitCode::Done)
}

pub(super) async fn show(
    session: &CommandSession<'_>,
    status: &VerbatimJson<ClusterStatusReport>,
) -> CommandResult {
    let members = &status.members;
    let disk = status.disk_problem.as_deref();
    let has_majority = status.standing == NodeClusterStatus::Majority;
    let cause = match status.standing {
        NodeClusterStatus::Majority => {
            let node = fetch_node_metrics(session).await?;
            let damaged = members.iter().find_map(|member| {
                Some(format!(
                    "{} is damaged: {}",
                    format_cell(&member.node),
                    format_cell(member.damage.as_ref()?)
                ))
            });
            let live = members.iter().filter(|member| member.status == PeerHealth::Alive);
            let not_ready = live
                .filter_map(|member| {
                    Some(format!(
                        "{} is not ready: {}",
                        format_cell(&member.node),
                        format_cell(member.database_problem.as_ref()?)
                    ))
                })
                .reduce(|earlier, later| format!("{earlier}; {later}"));
            blocking_problem(&node).or(disk.map(str::to_owned)).or(damaged).or(not_ready)
        }
        NodeClusterStatus::Minority => Some("minority partition".to_owned()),
        NodeClusterStatus::Starting if status.cluster_id.is_none() => {
            Some("waiting for `cluster add-node`".to_owned())
        }
        NodeClusterStatus::Starting => Some("catching up".to_owned()),
        other => Some(format!("this node is {}", format_cell(&other))),
    };
    let mut lines = vec![
        cause.map_or_else(
            || "Status: HEALTHY (majority partition)".to_owned(),
            |cause| format!("Status: DEGRADED ({cause})"),
        ),
        format!("Operations: {}", if has_majority && disk.is_none() { "READ-WRITE" } else { "READ-ONLY" }),
    ];
    if !has_majority || status.queued_writes != 0 {
        lines.push(format!("Queued writes: {}", status.queued_writes));
    }
    let active = members
        .iter()
        .filter(|member| if has_majority { is_active(member) } else { member.status == PeerHealth::Alive });
    if status.standing != NodeClusterStatus::Removed {
        lines.push(format!("Nodes: {}/{} active", active.count(), members.len()));
    }
    let missing: Vec<String> = members
        .iter()
        .filter(|member| member.status != PeerHealth::Alive)
        .map(|member| format!("{} ({})", format_cell(&member.node), format_cell(&member.status)))
        .collect();
    let missing = (!missing.is_empty()).then(|| format!("Missing: {}", missing.join(", ")));
    lines.extend(status.leader.as_ref().map(|leader| format!("Leader: {leader}")));
    lines.extend(missing);
    print_response(session, &status.document, lines)?;
    if status.members_expected as usize > members.len() {
        session.api.warn(format!(
            "only {} of {} expected nodes have joined",
            members.len(),
            status.members_expected
        ));
    }
    if members.len() == 1
        && let Some(rejection) = status.rejections.last()
    {
        session.api.warn(format!(
            "this node has no peers, but rejected {}; run `bowline doctor --check cluster_tls`",
            format_cell(&rejection.peer)
        ));
    }
    if status.is_replay_held {
        session.api.warn("replay is held until `cluster resolve-partition --prefer majority`".to_owned());
    }
    Ok(CommandExitCode::Done)
}

pub(super) async fn detect_partitions(
    session: &CommandSession<'_>,
    status: &VerbatimJson<ClusterStatusReport>,
    strategy: Option<&str>,
) -> CommandResult {
    let sides = &status.partitions;
    let mut lines = Vec::new();
    if sides.len() > 1 {
        for (letter, side) in ('A'..).zip(sides) {
            let share = if side.is_majority { "majority" } else { "minority" };
            lines.push(format!("Partition {letter}: [{}] ({share})", join_names(&side.nodes)));
        }
    }
    for member in status.members.iter().filter(|member| !member.cannot_reach.is_empty()) {
        lines.push(format!(
            "{} cannot reach {}",
            format_cell(&member.node),
            join_names(&member.cannot_reach)
        ));
    }
    let is_partitioned = !lines.is_empty();
    let verdict = if is_partitioned {
        "WARNING: Network partition detected"
    } else {
        "No network partition: all nodes reach each other"
    };
    lines.insert(0, verdict.to_owned());
    let has_majority = status.standing == NodeClusterStatus::Majority;
    if sides.len() > 1 && !has_majority {
        lines.push("The unreachable nodes may be down, in which case no majority exists; run this command on one of them".to_owned());
    }
    match strategy {
        None | Some("auto" | "automatic") => {}
        Some("manual") => {
            run_operation(session, "hold-replay", json!({})).await?;
            lines.push(
                "Action: queued messages are held until `cluster resolve-partition --prefer majority`"
                    .to_owned(),
            );
        }
        Some(other) => {
            return Err(CommandError::usage(format!("unknown strategy `{other}`; expected manual or auto")));
        }
    }
    let partitions: Vec<_> = sides.iter().map(|side| &side.nodes).collect();
    let majority = sides.iter().find(|side| has_majority && side.is_majority).map(|side| &side.nodes);
    print_response(
        session,
        &json!({ "partitions": partitions, "majority": majority, "is_partitioned": is_partitioned }),
        lines,
    )
}

pub(super) async fn ping(session: &CommandSession<'_>, node: Option<String>) -> CommandResult {
    let mut response: VerbatimJson<PingList> =
        session.api.request_json(get(&["cluster", "ping"]).query("node", node.as_ref())).await?;
    // As on an unclustered node, the top level describes one node.
    let first = response.document["data"][0].clone();
    for member in ["node", "rtt_ms"] {
        response.document[member] = first[member].clone();
    }
    let pings = &response.data;
    let lines = pings.iter().map(|ping| match &ping.problem {
        Some(problem) => format!("{}: unreachable ({problem})", format_cell(&ping.node)),
        None => format!("{}: {}", format_cell(&ping.node), format_millis(ping.rtt_ms)),
    });
    print_response(session, if node.is_some() { &first } else { &response.document }, lines.collect())?;
    Ok(if pings.iter().all(|ping| ping.problem.is_none()) {
        CommandExitCode::Done
    } else {
        CommandExitCode::No
    })
}

pub(super) async fn watch(session: &CommandSession<'_>) -> CommandResult {
    let mut cursor = None::<String>;
    loop {
        let call = get(&["cluster", "events"]).query("cursor", cursor.as_ref());
        let page: VerbatimJson<EventList> = match session.api.request_json(call).await {
            Err(failure) if failure.exit == CommandExitCode::Unreachable => {
                session.api.warn("the node is not responding; retrying".to_owned());
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            page => page?,
        };
        let events = &page.data;
        let skipped = if cursor.is_none() { events.len().saturating_sub(BACKLOG_MAX) } else { 0 };
        for (event, document) in events.iter().zip(entries(&page.document["data"])).skip(skipped) {
            let time = if session.format == CaxtonOutputFormat::Wide {
                format!("{} ", format_cell(&event.time))
            } else {
                String::new()
            };
            print_response(
                session,
                document,
                vec![format!(
                    "{time}[{}] {}",
                    format_cell(&event.level).to_uppercase(),
                    format_cell(&event.text)
                )],
            )?;
        }
        output::flush()?;
        cursor = Some(format_cell(&page.next));
    }
}
