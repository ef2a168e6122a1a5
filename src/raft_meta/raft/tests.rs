//! Three members over real sockets: replication, the loss of the leader, a member that comes back
//! and catches up by snapshot.

use super::{RaftNode, RaftSettings};
use crate::command::{ChangeOutcome, MetaChange, MetaCommand};
use eddyline_rpc::transport::{Socket, SocketFactory, SocketListener};
use eddyline_rpc::{Hello, RpcServer, RpcTransport};
use eddyline_types::{Epoch, Result};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(30);

struct TestRaftMember {
    node: RaftNode,
    _server: RpcServer,
}

/// Each call has a loopback address of its own, so no other socket takes a stopped member's port.
fn free_addresses(count: usize) -> Vec<String> {
    static CALLS: AtomicU8 = AtomicU8::new(1);
    let host =
        Ipv4Addr::new(127, 1, std::process::id() as u8, CALLS.fetch_add(1, Ordering::Relaxed));
    let sockets: Vec<TcpListener> =
        (0..count).map(|_| TcpListener::bind((host, 0)).unwrap()).collect();
    sockets.iter().map(|s| s.local_addr().unwrap().to_string()).collect()
}

async fn start(dir: &Path, node: u64, voters: &BTreeMap<u64, String>) -> TestRaftMember {
    start_over(RpcTransport::tcp(None), dir, node, voters).await
}

async fn start_over(
    transport: RpcTransport,
    dir: &Path,
    node: u64,
    voters: &BTreeMap<u64, String>,
) -> TestRaftMember {
    let founds = Some(voters.clone());
    let settings = RaftSettings {
        node,
        founds,
        transport,
        has_others: true,
        snapshot_after: 50,
        ..RaftSettings::default()
    };
    let raft = RaftNode::open(&dir.join(node.to_string()), settings).await.unwrap();
    let server =
        RpcServer::start(&voters[&node], Hello::new("eddyline", node), Arc::new(raft.service()))
            .await
            .unwrap();
    TestRaftMember { node: raft, _server: server }
}

/// Writes through whoever leads.
async fn write(members: &BTreeMap<u64, TestRaftMember>, upto: u64) -> u64 {
    let attempt = async {
        loop {
            for (id, member) in members {
                let term = member.node.stats().term;
                let command = MetaCommand {
                    term,
                    changes: vec![MetaChange::ReserveEpochs { upto: Epoch(upto) }],
                };
                let result: Result<Vec<ChangeOutcome>> = member.node.write(&command).await;
                if let Ok(outcomes) = result {
                    assert_eq!(outcomes, [ChangeOutcome::Done]);
                    return *id;
                }
            }
            eddyline_env::clock::sleep(Duration::from_millis(50)).await;
        }
    };
    eddyline_env::clock::timeout(WAIT, attempt).await.expect("somebody leads")
}

async fn caught_up(member: &TestRaftMember, upto: u64) {
    let mut state = member.node.state();
    let done = state.wait_for(|s| s.reserved >= Epoch(upto));
    eddyline_env::clock::timeout(WAIT, done).await.expect("the member catches up").unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_members_replicate_and_survive_the_loss_of_their_leader() {
    let dir = tempfile::tempdir().unwrap();
    let voters: BTreeMap<u64, String> = (1..).zip(free_addresses(3)).collect();
    let mut members = BTreeMap::new();
    for id in 1..=3 {
        members.insert(id, start(dir.path(), id, &voters).await);
    }
    write(&members, 1).await;
    for member in members.values() {
        caught_up(member, 1).await;
    }
    // Each founder votes for itself, which can depose the first leader until all have caught up.
    let leader = write(&members, 1).await;
    let term = members[&leader].node.stats().term;
    let lost = members.remove(&leader).unwrap();
    lost.node.shutdown().await;
    drop(lost);
    let next = write(&members, 2).await;
    assert_ne!(next, leader);
    assert!(members[&next].node.stats().term > term, "a new leader has a new term");
    // So much that the log that the lost member needs is gone from the others: it gets a snapshot.
    for n in 3..400 {
        write(&members, n).await;
    }
    for member in members.values() {
        member.node.snapshot(WAIT).await.unwrap();
    }
    members.insert(leader, start(dir.path(), leader, &voters).await);
    caught_up(&members[&leader], 399).await;
    let states: Vec<_> =
        members.values().map(|m| m.node.state().borrow().encode().unwrap()).collect();
    assert!(states.windows(2).all(|w| w[0] == w[1]), "replicas are equal byte by byte");
    for member in members.values() {
        member.node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_a_shorter_log_does_not_stand() {
    let dir = tempfile::tempdir().unwrap();
    let voters: BTreeMap<u64, String> = (1..).zip(free_addresses(3)).collect();
    let mut members = BTreeMap::new();
    for id in 1..=3 {
        members.insert(id, start(dir.path(), id, &voters).await);
    }
    write(&members, 1).await;
    for member in members.values() {
        caught_up(member, 1).await;
    }
    let leader = write(&members, 1).await;
    let behind = (1..=3).rfind(|id| *id != leader).unwrap();
    members.remove(&behind).unwrap().node.shutdown().await;
    let leader = write(&members, 2).await;
    let ahead = *members.keys().find(|id| **id != leader).unwrap();
    let term = members[&leader].node.stats().term;
    for id in [ahead, leader] {
        members.remove(&id).unwrap().node.shutdown().await;
    }
    // The one that is behind has lost its leader first.
    members.insert(behind, start(dir.path(), behind, &voters).await);
    let mut server = members[&behind].node.raft.server_metrics();
    eddyline_env::clock::sleep(RaftSettings::default().election_timeout).await;
    members.insert(ahead, start(dir.path(), ahead, &voters).await);
    let voted = server.wait_for(|server| server.vote.leader_id.term > term);
    let vote = eddyline_env::clock::timeout(WAIT, voted).await.unwrap().unwrap().vote;
    assert_eq!(vote.leader_id.voted_for(), Some(ahead));
    write(&members, 3).await;
    caught_up(&members[&behind], 3).await;
    for member in members.values() {
        member.node.shutdown().await;
    }
}

/// Connecting takes longer than a vote may.
struct SlowSockets;

#[async_trait::async_trait]
impl SocketFactory for SlowSockets {
    async fn connect(&self, address: &str) -> std::io::Result<Socket> {
        eddyline_env::clock::sleep(RaftSettings::default().election_timeout).await;
        let socket = tokio::net::TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        Ok(Box::new(socket))
    }

    async fn listen(&self, address: &str) -> std::io::Result<Box<dyn SocketListener>> {
        Ok(Box::new(tokio::net::TcpListener::bind(address).await?))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_handshakes_do_not_prevent_an_election() {
    let dir = tempfile::tempdir().unwrap();
    let voters: BTreeMap<u64, String> = (1..).zip(free_addresses(3)).collect();
    let mut members = BTreeMap::new();
    for id in 1..=3 {
        members.insert(
            id,
            start_over(RpcTransport::over(Arc::new(SlowSockets)), dir.path(), id, &voters).await,
        );
    }
    write(&members, 1).await;
    for member in members.values() {
        caught_up(member, 1).await;
    }
    for member in members.values() {
        member.node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_costs_about_one_sync() {
    let dir = tempfile::tempdir().unwrap();
    let node = RaftNode::open(dir.path(), RaftSettings::default()).await.unwrap();
    let term = node.await_leadership().await.unwrap();
    let probe = dir.path().join("probe");
    let mut raw = Vec::new();
    let mut raft = Vec::new();
    for n in 0..50u64 {
        let started = eddyline_env::clock::monotonic_nanos();
        let mut file = std::fs::OpenOptions::new().create(true).append(true).open(&probe).unwrap();
        std::io::Write::write_all(&mut file, &[0; 512]).unwrap();
        file.sync_data().unwrap();
        raw.push(eddyline_env::clock::monotonic_nanos() - started);
        let started = eddyline_env::clock::monotonic_nanos();
        node.write(&MetaCommand {
            term,
            changes: vec![MetaChange::ReserveEpochs { upto: Epoch(n) }],
        })
        .await
        .unwrap();
        raft.push(eddyline_env::clock::monotonic_nanos() - started);
    }
    raw.sort_unstable();
    raft.sort_unstable();
    let (raw, raft) = (raw[25] / 1000, raft[25] / 1000);
    println!("median: raw fdatasync {raw} us, raft commit {raft} us");
    // One sync and some work around it: far below three syncs, with room for a busy machine.
    assert!(raft < 3 * raw + 5_000, "a commit takes {raft} us, a sync {raw} us");
    node.shutdown().await;
}
