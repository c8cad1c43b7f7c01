//! An honest node's files with erased payloads pass a witness policy, because they prove that each erasure is in the log.

use std::fs;
use std::sync::Arc;

use serde_json::Value;

use crate::author::TestEventAuthor;
use crate::erasure::{erase_command, stream_flags};
use crate::site::TestEnvironment;
use crate::witnesses::{WitnessOperator, admin, commit, export_witnessed_checkpoint};

on_both! {
    witnessed_erasures {
        erasures_are_proven_under_the_checkpoint,
    }
}

async fn erasures_are_proven_under_the_checkpoint(site: Arc<TestEnvironment>) {
    let supplier = WitnessOperator::new(&site).await;
    let node = site.node_spec("data").config(&supplier.settings()).start().await;
    let author = TestEventAuthor::registered(&node.api()).await;
    let operator = admin(&site, &node);
    let _witness = supplier.start(&node, &author).await;
    commit(&node, &author).await;
    export_witnessed_checkpoint(&site, &node, &author).await;
    operator.run_json(&erase_command(&author, "1")).await;

    // The erasure is event 3, which no commitment covers yet.
    let early = operator.run(&format!("export --witnessed --out early {}", stream_flags(&author))).await;
    assert!(early.code != Some(0) && early.stderr.contains("no commitment covers event 3"), "{early:?}");

    let event_id = author.read(&node.api(), 10).await[0].event_id;
    let tenant_id = author.stream.tenant_id;
    operator
        .run(&format!("prove {event_id} --tenant {tenant_id} --witnessed --out bundle"))
        .await
        .assert_exit_code(0);
    operator.run_json("verify bundle bundle --policy policy").await;
    let mut bundle: Value = fs::read_to_string(site.path("bundle")).unwrap().parse().unwrap();
    bundle.as_object_mut().unwrap().remove("erasure_proofs").unwrap();
    site.write("stripped", bundle.to_string());
    let stripped = operator.run("verify bundle stripped --policy policy").await;
    assert!(stripped.assert_exit_code(1).stderr.contains("erasure of event 1"), "{stripped:?}");

    // The file has an erasure proof only if the erasure event is outside the exported range.
    for (end, has_proof) in [(2, true), (3, false)] {
        let file = format!("export-{end}");
        operator
            .run(&format!("export --witnessed --to {end} --out {file} {}", stream_flags(&author)))
            .await
            .assert_exit_code(0);
        let text = fs::read_to_string(site.path(&file)).unwrap();
        assert_eq!(text.contains("{\"erasure_proof\":"), has_proof, "{text}");
        assert_eq!(
            operator.run_json(&format!("verify export {file} --policy policy")).await["erasure_count"],
            1
        );
    }
}
