//! Tests that members of different storage levels never work together, and that the log keeps a lower level out.
//!
//! Members differ only in the level that their settings declare.

use bowline_cluster::find_other_levels;

use crate::rig::{InProcessCluster, wait_until};

#[tokio::test(flavor = "multi_thread")]
async fn a_raised_level_excludes_nodes_of_the_previous_one() {
    let mut rig = InProcessCluster::with_settings(3, |settings| settings.storage_level = 4).await;
    assert_eq!(rig[1].storage_level(), 4);
    let saved = bowline_cluster::saved_member(&rig.members[0].settings.dir).unwrap().unwrap();
    let address = [saved.bind.to_string()];
    rig.stop(2).await;
    assert_eq!(find_other_levels(&rig.members[2].settings, &address).await.unwrap(), [""; 0]);
    rig.members[2].settings.storage_level = 5;
    assert_eq!(find_other_levels(&rig.members[2].settings, &address).await.unwrap(), address);

    for member in 0..2 {
        rig.stop(member).await;
        rig.members[member].settings.storage_level = 5;
    }
    assert_eq!(find_other_levels(&rig.members[2].settings, &address).await.unwrap(), [""; 0]);
    for member in 0..3 {
        rig.start(member).await.unwrap();
    }
    rig.wait_until_stable().await;
    wait_until("the level to replicate", || rig[2].storage_level() == 5).await;

    rig.stop(2).await;
    let joiner = rig.add_stopped_node("n3").await;
    for member in [2, joiner] {
        rig.members[member].settings.storage_level = 4;
        let error = rig.start(member).await.unwrap_err().to_string();
        assert!(error.contains("storage level 5"), "{error}");
        assert_eq!(rig[0].peers(), ["n1", "n2"]);
        rig.members[member].settings.storage_level = 5;
        rig.start(member).await.unwrap();
        assert_eq!(rig[member].storage_level(), 5);
    }
}
