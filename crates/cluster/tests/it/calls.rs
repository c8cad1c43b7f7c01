//! Calls between running members, and to members on standby.
//!
//! The errors must distinguish a call that was not executed from one that may have been.

use std::sync::Arc;

use bowline_cluster::{CallError, PeerCallHandler, StandbyListener, call_direct, saved_member};
use bowline_runtime::async_trait;
use bytes::Bytes;

use crate::rig::{InProcessCluster, WAIT_TIMEOUT};

struct EchoService;

#[async_trait]
impl PeerCallHandler for EchoService {
    async fn call(&self, from: &str, request: Bytes) -> Result<Bytes, String> {
        match &request[..] {
            b"fail" => Err(from.to_owned()),
            b"hang" => std::future::pending().await,
            _ => Ok(request),
        }
    }
}

#[tokio::test]
async fn peer_calls_run_concurrently_have_a_size_limit_and_fail_on_disconnection() {
    let rig = InProcessCluster::new(2).await;
    let call = |node: &'static str, body: Bytes| rig[0].call(node, "echo", body, WAIT_TIMEOUT);
    assert!(matches!(call("n1", "early".into()).await, Err(CallError::Unreachable(_))));
    (0..2).for_each(|member| rig[member].serve("echo", Arc::new(EchoService)));
    rig[1].report_damage("planted".to_owned());
    let others = async {
        let large = Bytes::from(vec![5; 20 << 20]);
        for node in ["n0", "n1"] {
            assert!(call(node, large.clone()).await.unwrap() == large);
            assert_eq!(call(node, "fail".into()).await, Err(CallError::Failed("n0".to_owned())));
        }
        assert!(matches!(call("n1", vec![0; 101 << 20].into()).await, Err(CallError::Unreachable(_))));
        rig.partition(0, [1]);
    };
    let (hung, ()) = tokio::join!(call("n1", "hang".into()), others);
    assert_eq!(hung, Err(CallError::OutcomeUnknown("the connection to n1 was lost".to_owned())));
    assert!(matches!(call("n1", "late".into()).await, Err(CallError::Unreachable(_))));
}

#[tokio::test]
async fn standby_listener_serves_calls_for_a_stopped_member_and_frees_its_port_on_close() {
    let mut rig = InProcessCluster::new(2).await;
    rig[0].serve("echo", Arc::new(EchoService));
    rig.stop(1).await;
    let mut saved = saved_member(&rig.members[1].settings.dir).unwrap().unwrap();
    let standby = StandbyListener::listen(&saved, "echo", Arc::new(EchoService)).unwrap();
    for node in ["n0", "n1"] {
        assert_eq!(call_direct(&saved, node, "echo", "hello".into(), WAIT_TIMEOUT).await.unwrap(), "hello");
    }
    saved.peers.insert("n0".to_owned(), rig.address(1));
    let misdirected = call_direct(&saved, "n0", "echo", "hello".into(), WAIT_TIMEOUT).await.unwrap_err();
    assert!(misdirected.to_string().contains("is n1, not n0"), "{misdirected}");
    standby.close().await;
    rig.start(1).await.unwrap();
    rig.wait_until_stable().await;
}

#[tokio::test]
async fn dead_pooled_connections_are_replaced() {
    let rig = InProcessCluster::with_settings(2, |settings| settings.lease *= 2).await;
    rig[0].serve("echo", Arc::new(EchoService));
    for payload in ["before", "after"] {
        rig.write(1, payload).await;
        assert_eq!(rig[1].call("n0", "echo", payload.into(), WAIT_TIMEOUT).await.unwrap(), payload);
        rig.network.stall_open_connections(rig.ip(1), rig.ip(0));
    }
    rig.network.heal();
    assert_eq!(rig.assert_same_commands().await, ["before", "after"]);
}
