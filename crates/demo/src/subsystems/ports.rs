//! Free ports that a demo must know before its node binds them.
//!
//! The kernel may give a released port to the next socket of any process. A connection in TIME_WAIT prevents that for a
//! minute, while the node can still bind the port because it sets `SO_REUSEADDR`.

use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};

use bowline_terminal::exit::CommandError;

/// A loopback address without a listener, whose port the kernel does not assign for a minute.
pub(super) fn reserve() -> Result<SocketAddr, CommandError> {
    enter_time_wait().map_err(|error| CommandError::usage(format!("no port is free: {error}")))
}

fn enter_time_wait() -> io::Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    let _client = TcpStream::connect(address)?;
    // The side that closes first enters TIME_WAIT.
    drop(listener.accept()?);
    Ok(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserved_port_is_in_use_but_a_listener_can_bind_it() {
        let address = enter_time_wait().unwrap();
        let without_reuse = tokio::net::TcpSocket::new_v4().unwrap().bind(address);
        assert_eq!(without_reuse.unwrap_err().kind(), io::ErrorKind::AddrInUse);
        TcpListener::bind(address).unwrap();
    }
}
