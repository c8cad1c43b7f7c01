//! Joining and leaving, addresses, certificates, and what the port rejects.
//!
//! A rejected node must leave the membership as it was.

use std::fs;
use std::sync::Arc;

use bowline_cluster::{
    AdmissionRejectionReason, ClusterError, ClusterStartMode, NodeClusterStatus, OpenError, TlsFiles,
    saved_member,
};
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, SanType, date_time_ymd};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::rig::{InProcessCluster, wait_until};

async fn join_rejection_reason(rig: &mut InProcessCluster, member: usize) -> AdmissionRejectionReason {
    let before = rig[0].peers();
    let result = rig.start(member).await;
    assert_eq!(rig[0].peers(), before);
    assert_eq!(saved_member(&rig.members[member].settings.dir).unwrap(), None);
    let Err(OpenError::Cluster(ClusterError::Refused(refusal))) = result else { panic!("{result:?}") };
    refusal.reason
}

/// Sends bytes to member 0 with the given certificate, and reads until it closes the connection.
async fn send_raw(rig: &InProcessCluster, files: &TlsFiles, bytes: &[u8]) {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(&rig[0].settings().tls.ca_cert).unwrap()).unwrap();
    let config =
        rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_client_auth_cert(
                vec![CertificateDer::from_pem_file(&files.node_cert).unwrap()],
                PrivateKeyDer::from_pem_file(&files.node_key).unwrap(),
            )
            .unwrap();
    let socket = tokio::net::TcpStream::connect(rig[0].local_address()).await.unwrap();
    let mut stream =
        tokio_rustls::TlsConnector::from(Arc::new(config)).connect(rig.ip(0).into(), socket).await.unwrap();
    let _ = stream.write_all(bytes).await;
    let _ = stream.read_to_end(&mut Vec::new()).await;
}

#[tokio::test]
async fn joining_nodes_receive_initial_data_and_discover_addresses() {
    let mut rig = InProcessCluster::with_settings(0, |settings| {
        (settings.bind, settings.advertise) = (([0; 4], 0).into(), None)
    })
    .await;
    for member in 0..3 {
        rig.add_stopped_node(&format!("n{member}")).await;
        match member {
            0 => rig.toy(0).store().disk.commands.push("adopted".into()),
            2 => rig.members[2].settings.start = ClusterStartMode::Wait,
            _ => {}
        }
        rig.start(member).await.unwrap();
    }
    assert_eq!(rig[2].standing(), NodeClusterStatus::Starting);
    assert_eq!(rig[1].add_node(&rig.address(2)).await.unwrap(), "n2");
    assert_eq!(rig.voters(1).len(), 3);
    rig.stop(0).await;
    rig.members[0].settings.bind = (rig.ip(9), bowline_conformance::free_port()).into();
    rig.start(0).await.unwrap();
    assert_eq!(rig.assert_same_commands().await, ["adopted"]);
    assert_eq!(rig[2].view().members[0].address, rig[0].local_address().to_string());
}

#[tokio::test]
async fn learners_replace_voters_and_removed_members_are_notified() {
    let mut rig = InProcessCluster::new(6).await;
    assert_eq!(rig.voters(5), ["n0", "n1", "n2", "n3", "n4"]);
    rig[0].remove("n0").await.unwrap();
    assert_eq!(rig[0].standing(), NodeClusterStatus::Removed);
    rig[5].barrier().await.unwrap();
    assert_eq!(rig.voters(5), ["n1", "n2", "n3", "n4", "n5"]);
    rig.crash(1).await;
    rig[5].remove("n1").await.unwrap();
    assert_eq!((rig.voters(5).len(), rig[5].peers().len()), (3, 3));
    assert_eq!(rig[5].remove("n1").await, Err(ClusterError::UnknownNode("n1".to_owned())));
    rig.start(1).await.unwrap();
    rig.wait_for_standing(1, NodeClusterStatus::Removed).await;
    rig[1].rebuild("n1").await.unwrap();
    assert_eq!(rig.voters(1).len(), 5);
}

#[tokio::test]
async fn unsuitable_nodes_are_rejected_on_join() {
    let mut rig = InProcessCluster::new(3).await;
    let twin = rig.add_stopped_node("n1").await;
    assert_eq!(join_rejection_reason(&mut rig, twin).await, AdmissionRejectionReason::DuplicateName);
    rig.crash(1).await;
    wait_until("the failure", || !rig[0].is_reachable("n1") && !rig[2].is_reachable("n1")).await;
    assert_eq!(join_rejection_reason(&mut rig, twin).await, AdmissionRejectionReason::WipedMember);
    assert!(matches!(rig[0].remove("n2").await, Err(ClusterError::Conflict(_))));
    rig[0].remove("n1").await.unwrap();
    rig.start(twin).await.unwrap();

    let other = rig.add_stopped_node("other").await;
    InProcessCluster::new(0).await.issue_certificate(&rig.members[other].settings, |_| ());
    assert_eq!(join_rejection_reason(&mut rig, other).await, AdmissionRejectionReason::UntrustedCertificate);
    rig.issue_certificate(&rig.members[other].settings, |claims| {
        claims.not_after = date_time_ymd(2001, 1, 1)
    });
    assert!(matches!(rig.start(other).await, Err(OpenError::Tls(problem)) if problem.contains("expired")));
    rig.issue_certificate(&rig.members[other].settings, |_| ());
    rig.toy(other).store().disk.commands.push("own".into());
    assert_eq!(join_rejection_reason(&mut rig, other).await, AdmissionRejectionReason::NotEmpty);
    rig.members[other].settings.start = ClusterStartMode::Bootstrap;
    rig.start(other).await.unwrap();
    let added = rig[0].add_node(&rig.address(other)).await;
    assert!(
        matches!(added, Err(ClusterError::Refused(refusal)) if refusal.reason == AdmissionRejectionReason::OtherCluster)
    );
    assert_eq!(rig.toy(other).store().data.commands, ["own"]);
}

#[tokio::test]
async fn certificates_reload_and_bad_connections_are_closed() {
    type CertificateEdit = fn(&mut CertificateParams);
    let mut rig = InProcessCluster::new(1).await;
    rig.add_stopped_node("client").await;
    // The client below checks the host, so it accepts only the new certificate.
    rig.issue_certificate(rig[0].settings(), |claims| {
        claims.subject_alt_names.push(SanType::IpAddress(rig.ip(0)))
    });
    rig[0].reload_tls().unwrap();
    fs::write(&rig[0].settings().tls.node_key, "garbage").unwrap();
    assert!(matches!(rig[0].reload_tls(), Err(ClusterError::Invalid(_))));
    let level = u8::try_from(rig[0].settings().storage_level).unwrap();
    let cases: [(CertificateEdit, &[u8], &str); 5] = [
        (|_| (), &[255; 4], "exceeds the limit"),
        (|_| (), &[0, 0, 0, 1, 99, 0, 0, 0, 1, 99], "storage level"),
        (|_| (), &[0, 0, 0, 1, level, 0, 0, 0, 1, 99], "malformed"),
        (|claims| claims.not_after = date_time_ymd(2001, 1, 1), &[], "expired"),
        (|claims| claims.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth), &[], "not trusted"),
    ];
    let client = &rig.members[1].settings;
    let is_reported = |text: &str| {
        rig[0].view().rejections.last().is_some_and(|record| record.rejection.message.contains(text))
    };
    for (alter, bytes, expected) in cases {
        rig.issue_certificate(client, alter);
        send_raw(&rig, &client.tls, bytes).await;
        wait_until(expected, || is_reported(expected)).await;
    }
    InProcessCluster::new(0).await.issue_certificate(client, |_| ());
    send_raw(&rig, &client.tls, &[]).await;
    wait_until("the foreign authority", || is_reported("BadSignature")).await;
    rig.write(0, "unharmed").await;
}
