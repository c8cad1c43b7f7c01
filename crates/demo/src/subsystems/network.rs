//! A loopback network that can be partitioned without privileges.
//!
//! Each node has its own IP address and advertises a relay. A relay recognizes the caller by its source address, and drops the
//! connections that cross the partition.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

#[derive(Debug, Default)]
pub(crate) struct PartitionableNetwork {
    isolated: watch::Sender<Vec<IpAddr>>,
    relays: JoinSet<()>,
}

impl PartitionableNetwork {
    /// Returns the address that a node must bind, and the one that it must advertise.
    pub(crate) async fn attach(&mut self, node: u8, port: u16) -> io::Result<(SocketAddr, SocketAddr)> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let target = SocketAddr::new(address_of(node), port);
        let advertised = listener.local_addr()?;
        self.relays.spawn(relay(listener, target, self.isolated.subscribe()));
        Ok((target, advertised))
    }

    /// Separates these nodes from the others. An empty list heals the network.
    pub(crate) fn partition(&self, nodes: &[u8]) {
        self.isolated.send_replace(nodes.iter().copied().map(address_of).collect());
    }
}

fn address_of(node: u8) -> IpAddr {
    Ipv4Addr::new(127, 0, 1, node).into()
}

async fn relay(listener: TcpListener, target: SocketAddr, isolated: watch::Receiver<Vec<IpAddr>>) {
    while let Ok((client, source)) = listener.accept().await {
        let mut isolated = isolated.clone();
        bowline_runtime::spawn(async move {
            tokio::select! {
                biased;
                _ = isolated.wait_for(|side| side.contains(&source.ip()) != side.contains(&target.ip())) => {}
                _ = forward(client, target) => {}
            }
        });
    }
}

async fn forward(mut client: TcpStream, target: SocketAddr) -> io::Result<()> {
    let mut server = TcpStream::connect(target).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    tokio::io::copy_bidirectional(&mut client, &mut server).await.map(drop)
}
