//! Throttles password guessing: after several failures, attempts from the same address are
//! serialized.

use eddyline_env::clock;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedMutexGuard;

/// Delay before responding to a wrong password.
const WRONG_PASSWORD_WAIT: Duration = Duration::from_millis(500);
/// Failures from one address at which throttling starts.
const THROTTLE_THRESHOLD: u32 = 5;
/// How long an address is tracked after its last failure.
const FAILURE_TTL: Duration = Duration::from_secs(60);
/// Maximum tracked addresses. A more widely distributed attack must be blocked elsewhere.
const MAX_PEERS: usize = 10_000;

/// Failed logins by client address.
#[derive(Default)]
pub struct LoginThrottle(Mutex<BTreeMap<IpAddr, PeerFailures>>);

struct PeerFailures {
    failures: u32,
    newest: clock::Instant,
    turn: Arc<tokio::sync::Mutex<()>>,
}

/// Permission to check one password. It holds no lock if the address is not throttled.
pub struct LoginPermit(#[allow(dead_code)] Option<OwnedMutexGuard<()>>);

/// Groups IPv6 addresses by network, because one client controls all addresses in it.
fn place(peer: IpAddr) -> IpAddr {
    match peer.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() >> 64 << 64)),
        v4 => v4,
    }
}

impl LoginThrottle {
    /// Waits until a password from this address may be checked.
    pub async fn turn(&self, peer: IpAddr) -> LoginPermit {
        let suspect = {
            let places = self.0.lock();
            places
                .get(&place(peer))
                .filter(|p| p.failures >= THROTTLE_THRESHOLD && p.newest.elapsed() < FAILURE_TTL)
                .map(|p| p.turn.clone())
        };
        match suspect {
            Some(turn) => LoginPermit(Some(turn.lock_owned().await)),
            None => LoginPermit(None),
        }
    }

    /// Records a failure and delays the response.
    pub async fn failed(&self, peer: IpAddr) {
        {
            let mut places = self.0.lock();
            if places.len() >= MAX_PEERS {
                places.retain(|_, p| p.newest.elapsed() < FAILURE_TTL);
            }
            if places.len() < MAX_PEERS || places.contains_key(&place(peer)) {
                let new =
                    || PeerFailures { failures: 0, newest: clock::now(), turn: Arc::default() };
                let known = places.entry(place(peer)).or_insert_with(new);
                if known.newest.elapsed() >= FAILURE_TTL {
                    known.failures = 0;
                }
                (known.failures, known.newest) = (known.failures + 1, clock::now());
            }
        }
        clock::sleep(WRONG_PASSWORD_WAIT).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    #[tokio::test(start_paused = true)]
    async fn failed_logins_are_throttled_to_two_per_second() {
        let guesses = LoginThrottle::default();
        let (guesser, other) =
            (IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1)), IpAddr::V4(Ipv4Addr::new(10, 0, 0, 2)));
        for _ in 0..THROTTLE_THRESHOLD {
            assert!(guesses.turn(guesser).await.0.is_none());
            guesses.failed(guesser).await;
        }
        let first = guesses.turn(guesser).await;
        assert!(first.0.is_some());
        assert!(
            tokio::time::timeout(Duration::from_secs(5), guesses.turn(guesser)).await.is_err(),
            "one at a time"
        );
        assert!(guesses.turn(other).await.0.is_none(), "others do not wait");
        drop(first);
        assert!(guesses.turn(guesser).await.0.is_some());
    }

    #[test]
    fn an_ipv6_network_is_one_peer() {
        let at = |text: &str| place(text.parse().expect("an address"));
        assert_eq!(at("2001:db8:1:2:3:4:5:6"), at("2001:db8:1:2::1"));
        assert_ne!(at("2001:db8:1:2::1"), at("2001:db8:1:3::1"));
        assert_eq!(at("::ffff:10.0.0.1"), at("10.0.0.1"));
        assert_ne!(at("10.0.0.1"), at("10.0.0.2"));
    }
}
