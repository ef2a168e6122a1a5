//! Ports for servers whose address must be known before they start, or must survive a restart.
//!
//! They lie below the ephemeral range, so the kernel assigns them to no other socket while the
//! server is down.

use parking_lot::Mutex;
use std::net::{TcpListener, UdpSocket};
use std::ops::Range;

/// Disjoint from the range of the Python harness.
const PORTS: Range<u16> = 30_000..32_760;
const BLOCK_SIZE: u16 = 20;

/// Reserves a block among all test processes. The lock is a UDP socket on its first port, held
/// until this process exits.
fn reserve_block() -> Range<u16> {
    let lock = PORTS
        .step_by(usize::from(BLOCK_SIZE))
        .find_map(|port| UdpSocket::bind(("127.0.0.1", port)).ok())
        .expect("a free block");
    let first = lock.local_addr().expect("an address").port();
    std::mem::forget(lock);
    first..first + BLOCK_SIZE
}

pub fn free_port() -> u16 {
    static UNUSED: Mutex<Range<u16>> = Mutex::new(0..0);
    let mut unused = UNUSED.lock();
    loop {
        if let Some(port) = unused.find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()) {
            return port;
        }
        *unused = reserve_block();
    }
}

pub fn free_address() -> String {
    format!("127.0.0.1:{}", free_port())
}
