//! Tests of members that are reverted to an older copy of their disk.
//!
//! The damage report must survive a restart, and the writes must survive on the member that has them.

use std::fs;
use std::path::PathBuf;

use bowline_cluster::NodeClusterStatus;
use bowline_runtime::ErrorReasonCode;

use crate::rig::{InProcessCluster, wait_until};
use crate::toy::ToyMachineData;

struct DiskSnapshot(ToyMachineData, Vec<(PathBuf, Vec<u8>)>);

async fn take_snapshot(rig: &mut InProcessCluster, member: usize) -> DiskSnapshot {
    rig.stop(member).await;
    let paths = fs::read_dir(&rig.members[member].settings.dir).unwrap().map(|entry| entry.unwrap().path());
    let files = paths.filter(|path| path.is_file()).map(|path| (path.clone(), fs::read(path).unwrap()));
    let snapshot = DiskSnapshot(rig.toy(member).store().disk.clone(), files.collect());
    rig.start(member).await.unwrap();
    rig.wait_until_stable().await;
    snapshot
}

async fn revert(rig: &mut InProcessCluster, member: usize, DiskSnapshot(data, files): DiskSnapshot) {
    rig.crash(member).await;
    rig.toy(member).store().disk = data;
    files.into_iter().for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    rig.start(member).await.unwrap();
}

#[tokio::test]
async fn follower_reverted_to_an_old_disk_snapshot_is_marked_damaged_until_rebuilt() {
    let mut rig = InProcessCluster::new(3).await;
    let snapshot = take_snapshot(&mut rig, 1).await;
    rig[0].transfer_leadership(Some("n0")).await.unwrap();
    rig.write(1, "kept").await;
    revert(&mut rig, 1, snapshot).await;
    rig.wait_for_standing(1, NodeClusterStatus::Damaged).await;
    rig.stop(1).await;
    rig.start(1).await.unwrap();
    assert_eq!(rig[1].standing(), NodeClusterStatus::Damaged);
    rig[0].rebuild("n1").await.unwrap();
    assert_eq!(rig.assert_same_commands().await, ["kept"]);
}

#[tokio::test]
async fn a_member_keeps_the_writes_that_a_reverted_majority_has_lost() {
    let mut rig = InProcessCluster::new(3).await;
    let snapshot = take_snapshot(&mut rig, 1).await;
    rig.stop(2).await;
    rig.write(0, "acknowledged").await;
    rig.crash(0).await;
    revert(&mut rig, 1, snapshot).await;
    rig.start(2).await.unwrap();
    rig.wait_until_stable().await;
    for number in 0..30 {
        rig.write(1, &number.to_string()).await;
    }
    rig.start(0).await.unwrap();
    wait_until("the majority to report the loss", || {
        let report = rig[2].view().members.swap_remove(0).report;
        report
            .and_then(|report| report.damage)
            .is_some_and(|damage| ErrorReasonCode::LostWrites.is_prefix_of(&damage))
    })
    .await;
    rig.stop(0).await;
    assert_eq!(rig.toy(0).store().disk.commands, ["acknowledged"]);
}
