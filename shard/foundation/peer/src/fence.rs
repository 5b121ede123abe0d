//! Fencing of the nodes that a group recovery has left behind (router/protocols/group-recovery.md).
//!
//! Every hello carries the sender's generation, and links exist only within one generation. A member that meets a higher
//! generation enters it if the recovery has prepared it on that member, and is fenced otherwise. A fenced node closes all links
//! and opens no new ones.
//!
//! A hello also lists the known lost nodes. After a recovery by release 0.4.0 or earlier, which started no generation, that
//! list is the fence.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock, Weak};

use caucus_lineage::{Kinship, Lineage};
use caucus_sync::atomic::{AtomicU32, Ordering};
use caucus_sync::{Mutex, watch};

use crate::{Hello, Link};

/// The number of prepared generations that a node retains.
const PREPARED_MAX: usize = 16;

/// The state of a fence. It is persisted, so tags must never change.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct FenceRecord {
    /// The lost nodes, in ascending order. A member's list only grows, and includes this node once it is fenced.
    #[prost(uint32, repeated, tag = "1")]
    pub lost: Vec<u32>,
    /// The generation that this node has entered; absent for generation 0.
    #[prost(message, optional, tag = "2")]
    pub lineage: Option<Lineage>,
    /// The higher generations that count this node as a survivor, by ascending rank.
    #[prost(message, repeated, tag = "3")]
    prepared: Vec<Lineage>,
}

impl FenceRecord {
    /// Returns the highest generation that this node has prepared or entered.
    pub fn newest(&self) -> Option<&Lineage> {
        self.prepared.last().or(self.lineage.as_ref())
    }

    fn add(&mut self, nodes: impl IntoIterator<Item = u32>) {
        self.lost
            .extend(nodes.into_iter().filter(|node| *node != 0));
        self.lost.sort_unstable();
        self.lost.dedup();
    }

    fn enter(&mut self, lineage: &Lineage, lost: &[u32]) {
        self.prepared.retain(|it| it.rank() > lineage.rank());
        self.lineage = Some(lineage.clone());
        self.add(lost.iter().copied());
    }
}

/// Decides with which nodes this process may communicate.
#[derive(Debug, Default)]
pub struct Fence {
    record: watch::Sender<FenceRecord>,
    /// A copy of the record's list, which changes under the record's lock.
    lost: watch::Sender<BTreeSet<u32>>,
    /// The ID under which this node has registered, or 0.
    member: AtomicU32,
    /// The ID of the cluster from which an unregistered node has learned its record. It changes under the record's lock.
    learned_from: Mutex<Vec<u8>>,
    /// The hello of the generation that has fenced this node.
    pub(crate) superseded_by: OnceLock<Hello>,
    links: Mutex<Vec<Weak<Link>>>,
}

impl Fence {
    /// Sets the ID under which this node has registered in an earlier run.
    pub fn set_member(&self, node: u32) {
        self.member.store(node, Ordering::Relaxed);
    }

    /// Accepts the ID from a registration that began in `lineage`. Returns `false` if a new node has entered another
    /// generation since, because the ID may then come from the lost side, or if it has used another cluster's record.
    pub(crate) fn register(&self, node: u32, cluster_id: &[u8], lineage: Option<&Lineage>) -> bool {
        self.update(|record| {
            let is_valid = self.member() != 0
                || (self.bind(record, cluster_id) && record.lineage.as_ref() == lineage);
            if is_valid {
                self.set_member(node);
            }
            is_valid
        })
    }

    /// Binds the record of an unregistered node to a cluster. Returns `false` if that discards what another cluster has sent.
    fn bind(&self, record: &mut FenceRecord, cluster_id: &[u8]) -> bool {
        let mut source = self.learned_from.lock().expect("the mutex is not poisoned");
        let is_same = std::mem::replace(&mut *source, cluster_id.to_vec()) == cluster_id;
        if is_same || std::mem::take(record) == FenceRecord::default() {
            return true;
        }
        tracing::warn!("this node has reached two clusters of the same name; check its seeds");
        false
    }

    /// Returns the ID under which this node has registered, or 0.
    pub fn member(&self) -> u32 {
        self.member.load(Ordering::Relaxed)
    }

    /// Sets the stored state. Call this after [`Fence::set_member`], and before the first link opens. An unregistered node
    /// ignores the state, which may come from another cluster.
    pub fn load(&self, stored: FenceRecord) {
        if self.member() != 0 {
            self.update(|record| *record = stored);
        }
    }

    /// Adds lost nodes.
    pub fn add(&self, nodes: impl IntoIterator<Item = u32>) {
        self.update(|record| record.add(nodes));
    }

    /// Records that this node survives into `lineage`, and fences nothing. Returns `false` if it knows a higher generation.
    pub fn prepare(&self, lineage: &Lineage) -> bool {
        self.update(|record| {
            if record.newest().is_none_or(|it| it.rank() < lineage.rank()) {
                if record.prepared.len() >= PREPARED_MAX {
                    record.prepared.remove(0);
                }
                record.prepared.push(lineage.clone());
            }
            record.newest() == Some(lineage)
        })
    }

    /// Enters a generation that all of its survivors have prepared. Returns `false` unless it is this node's newest one.
    pub fn enter(&self, lineage: &Lineage, lost: &[u32]) -> bool {
        self.update(|record| {
            let is_newest = record.newest() == Some(lineage);
            if is_newest {
                record.enter(lineage, lost);
            }
            is_newest
        })
    }

    /// Changes the record. A new generation or lost node closes all links, because a link does not always know which node is at
    /// its other end.
    fn update<T: Default>(&self, change: impl FnOnce(&mut FenceRecord) -> T) -> T {
        let mut result = T::default();
        self.record.send_if_modified(|record| {
            let before = record.clone();
            result = change(record);
            if record.lost != before.lost || record.lineage != before.lineage {
                self.lost
                    .send_replace(record.lost.iter().copied().collect());
                self.close_links();
            }
            *record != before
        });
        result
    }

    pub(crate) fn close_links(&self) {
        let links = std::mem::take(&mut *self.links.lock().expect("the mutex is not poisoned"));
        for link in links.iter().filter_map(Weak::upgrade) {
            link.close();
        }
    }

    /// Returns the current state.
    pub fn record(&self) -> FenceRecord {
        self.record.borrow().clone()
    }

    /// Subscribes to the state.
    pub fn records(&self) -> watch::Receiver<FenceRecord> {
        self.record.subscribe()
    }

    /// Subscribes to the set of lost nodes.
    pub fn subscribe(&self) -> watch::Receiver<BTreeSet<u32>> {
        self.lost.subscribe()
    }

    /// Whether this node has been declared lost.
    pub fn is_fenced(&self) -> bool {
        self.record.borrow().lost.contains(&self.member())
    }

    /// Registers a link for closing. Call this before the handshake reads the record.
    pub(crate) fn track(&self, link: &Arc<Link>) {
        let mut links = self.links.lock().expect("the mutex is not poisoned");
        links.retain(|link| link.strong_count() > 0);
        links.push(Arc::downgrade(link));
    }

    /// Adds this node's ID, its generation and the lost nodes to a hello.
    pub(crate) fn stamp(&self, hello: Hello) -> Hello {
        let record = self.record.borrow();
        Hello {
            member: self.member(),
            lost_nodes: record.lost.clone(),
            lineage: record.lineage.clone(),
            ..hello
        }
    }

    /// Acts on the hello of a registered peer. The list of another generation counts only if this node enters it, because two
    /// sides may have assigned the same IDs. A member ignores a hello without its `cluster_id`, which the handshake admits.
    pub(crate) fn learn(&self, cluster_id: &[u8], theirs: &Hello) {
        let their_lineage = theirs.lineage.clone().unwrap_or_default();
        self.update(|record| {
            let member = self.member();
            let is_foreign = member != 0 && theirs.cluster_id != cluster_id;
            if is_foreign || theirs.member == 0 || record.lost.contains(&member) {
                return;
            }
            if member == 0 {
                self.bind(record, &theirs.cluster_id);
            }
            let ours = record.lineage.clone().unwrap_or_default();
            match ours.compare(&their_lineage) {
                Kinship::Same if record.lost.contains(&theirs.member) => {}
                Kinship::Same => record.add(theirs.lost_nodes.iter().copied()),
                _ if ours.rank() > their_lineage.rank() => {}
                _ if member == 0 || record.prepared.contains(&their_lineage) => {
                    if member == 0 {
                        // The list may come from the other side, and name the survivors of this one.
                        record.lost.clear();
                    }
                    record.enter(&their_lineage, &theirs.lost_nodes);
                }
                kinship => {
                    tracing::warn!(
                        peer = theirs.member,
                        both_sides_recovered = matches!(kinship, Kinship::Diverged(_)),
                        "a group recovery has continued the cluster without this node"
                    );
                    self.superseded_by.get_or_init(|| theirs.clone());
                    record.add([member]);
                }
            }
        });
    }

    /// Acts on the hello of a caller. An unregistered node cannot tell whether the caller belongs to its cluster, and learns
    /// only from the nodes that it calls.
    pub(crate) fn learn_from_caller(&self, cluster_id: &[u8], theirs: &Hello) {
        if self.member() != 0 {
            self.learn(cluster_id, theirs);
        }
    }

    /// Whether a peer is listed as lost, or belongs to another generation.
    pub(crate) fn excludes(&self, theirs: &Hello) -> bool {
        let record = self.record.borrow();
        record.lineage != theirs.lineage || record.lost.contains(&theirs.member)
    }

    /// Whether a caller must receive this node's hello in place of a link: the caller is excluded, or its list is outdated.
    pub(crate) fn turns_away(&self, theirs: &Hello) -> bool {
        let is_unknown = |node: &u32| !theirs.lost_nodes.contains(node);
        let is_outdated = self.member() != 0 && self.record.borrow().lost.iter().any(is_unknown);
        is_outdated || self.excludes(theirs)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use caucus_lineage::ForkKind;
    use prost::Message;
    use tokio::net::TcpListener;

    use super::*;
    use crate::dialer::Probed;
    use crate::{Frame, Handler, Peers, PeersOptions, ServerOptions, Service, TcpNet, serve};

    struct Echo(Arc<Peers>);

    impl Handler for Echo {
        fn frame(&self, link: &Arc<Link>, frame: Frame) {
            let _ = link.send_now(frame.reply(frame.body.clone()));
        }

        fn peers(&self) -> Option<&Peers> {
            Some(&self.0)
        }
    }

    async fn node(id: u32) -> (Arc<Peers>, String) {
        let net = Arc::new(TcpNet::default());
        let peers = Peers::new(net, Hello::new("test", id), PeersOptions::default());
        peers.fence().set_member(id);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let options = ServerOptions {
            cluster_name: "test".to_owned(),
            links_max: 10,
        };
        let echo = Arc::new(Echo(peers.clone()));
        tokio::spawn(serve(listener, options, echo, Default::default()));
        (peers, addr)
    }

    /// Returns whether one of a few calls succeeds. A call fails if its link closes for a new list.
    async fn reaches(from: &Peers, addr: &str) -> bool {
        for _ in 0..4 {
            let peer = from.peer(addr);
            let called = peer.call(Service::Shard, "ping".into(), Duration::from_secs(30));
            if called.await.is_ok() {
                return true;
            }
        }
        false
    }

    #[tokio::test]
    async fn lost_node_is_cut_off_in_both_directions() {
        let ((one, first), (two, _), (three, third)) =
            (node(1).await, node(2).await, node(3).await);
        assert!(reaches(&two, &first).await && reaches(&one, &third).await);
        one.fence().add([2, 3]);
        assert!(!reaches(&two, &first).await && two.fence().is_fenced());
        assert!(!reaches(&one, &third).await && three.fence().is_fenced());
        assert!(!one.fence().is_fenced());
    }

    #[tokio::test]
    async fn new_node_learns_the_lost_nodes() {
        let ((one, first), (_, second), (new, _)) = (node(1).await, node(2).await, node(0).await);
        one.fence().add([2]);
        assert!(reaches(&new, &first).await);
        new.fence().set_member(4);
        assert!(!reaches(&new, &second).await);
    }

    #[tokio::test]
    async fn unregistered_node_ignores_the_list_of_a_caller() {
        let ((old, _), (new, address)) = (node(1).await, node(0).await);
        old.fence().add([2]);
        assert!(reaches(&old, &address).await);
        new.fence().set_member(2);
        assert!(!new.fence().is_fenced());
    }

    fn first_generation(id: u64) -> Lineage {
        Lineage::default().forked(id, ForkKind::Recovery, 0)
    }

    fn recover(node: &Peers, lineage: &Lineage, lost: &[u32]) {
        assert!(node.fence().prepare(lineage) && node.fence().enter(lineage, lost));
    }

    #[tokio::test]
    async fn generation_fences_unlisted_nodes_and_reused_ids() {
        let ((one, first), (twin, _), (five, fifth)) =
            (node(1).await, node(1).await, node(5).await);
        recover(&one, &first_generation(1), &[]);
        assert!(!reaches(&twin, &first).await && twin.fence().is_fenced());
        assert!(!reaches(&one, &fifth).await && five.fence().is_fenced());
        let (six, sixth) = node(6).await;
        five.spread_fence(&[first, sixth], Duration::from_secs(30))
            .await;
        assert!(six.fence().is_fenced() && !one.fence().is_fenced());
    }

    async fn probe(from: &Peers, relay: Option<&str>, target: &str) -> Probed {
        let limit = Duration::from_secs(30);
        from.dialer.probe(relay, target, limit).await
    }

    #[tokio::test]
    async fn probe_fences_in_both_directions() {
        let ((one, first), (two, _), (three, third)) =
            (node(1).await, node(2).await, node(3).await);
        recover(&one, &first_generation(1), &[]);
        assert_eq!(probe(&two, None, &first).await, Probed::NoTarget);
        probe(&one, None, &third).await;
        assert!(two.fence().is_fenced() && three.fence().is_fenced());
        assert!(!one.fence().is_fenced());
    }

    #[tokio::test]
    async fn relay_request_fences_its_caller() {
        let ((one, first), (two, second)) = (node(1).await, node(2).await);
        recover(&one, &first_generation(1), &[]);
        assert!(two.dialer.dial(Some(&first), &second).await.is_err());
        assert!(two.fence().is_fenced() && !one.fence().is_fenced());
    }

    #[tokio::test]
    async fn rejection_fences_the_relay_that_carries_it() {
        let ((one, first), (relay, second), (three, _)) =
            (node(1).await, node(2).await, node(3).await);
        relay.set_topology(crate::Topology {
            nodes: vec![first.clone()],
            ..Default::default()
        });
        recover(&one, &first_generation(1), &[]);
        assert_eq!(probe(&three, Some(&second), &first).await, Probed::NoTarget);
        assert!(relay.fence().is_fenced() && three.fence().is_fenced());
    }

    #[tokio::test]
    async fn probe_gets_a_hello_only_after_a_generation_has_started() {
        let ((one, first), (two, _)) = (node(1).await, node(2).await);
        one.fence().add([2]);
        assert_eq!(probe(&two, None, &first).await, Probed::Reached);
        recover(&one, &first_generation(1), &[]);
        assert_eq!(probe(&two, None, &first).await, Probed::NoTarget);
    }

    #[tokio::test]
    async fn prepared_survivor_enters_the_generation_of_an_interrupted_recovery() {
        let ((one, first), (two, _)) = (node(1).await, node(2).await);
        let lineage = first_generation(1);
        let repeated = lineage.forked(2, ForkKind::Recovery, 0);
        assert!(two.fence().prepare(&lineage) && two.fence().prepare(&repeated));
        assert!(!two.fence().prepare(&lineage) && !two.fence().enter(&lineage, &[]));
        recover(&one, &lineage, &[3]);
        assert!(reaches(&two, &first).await);
        assert_eq!(two.fence().record().lost, [3]);
        assert!(two.fence().enter(&repeated, &[3]));
    }

    #[tokio::test]
    async fn one_of_two_recovered_sides_stops() {
        for (ours, theirs) in [(1, 2), (2, 1)] {
            let ((one, _), (two, second)) = (node(1).await, node(2).await);
            recover(&one, &first_generation(ours), &[2]);
            recover(&two, &first_generation(theirs), &[1]);
            assert!(!reaches(&one, &second).await);
            assert_eq!(one.fence().is_fenced(), ours < theirs);
            assert_eq!(two.fence().is_fenced(), theirs < ours);
        }
    }

    #[tokio::test]
    async fn new_node_registers_only_in_its_generation() {
        let ((one, first), (lost, second), (new, third)) =
            (node(1).await, node(2).await, node(0).await);
        let lineage = first_generation(1);
        recover(&one, &lineage, &[]);
        assert!(reaches(&new, &second).await && reaches(&new, &first).await);
        assert!(!reaches(&new, &second).await && !reaches(&lost, &third).await);
        assert!(!new.fence().register(3, b"", None));
        assert!(new.fence().register(3, b"", Some(&lineage)));
    }

    #[tokio::test]
    async fn only_a_member_of_the_same_cluster_can_fence() {
        for (id, cluster, fences) in [
            (2, "", false),
            (2, "b", false),
            (0, "a", false),
            (2, "a", true),
        ] {
            let ((one, first), (other, second)) = (node(1).await, node(id).await);
            one.set_cluster_id("a".into());
            other.set_cluster_id(cluster.into());
            // An unregistered node keeps only a record that it has learned from this cluster.
            *other.fence().learned_from.lock().unwrap() = cluster.as_bytes().to_vec();
            recover(&other, &first_generation(1), &[1]);
            assert!(!reaches(&other, &first).await && !reaches(&one, &second).await);
            assert_eq!(one.fence().is_fenced(), fences, "{id} of {cluster:?}");
        }
    }

    #[test]
    fn new_node_keeps_nothing_of_another_cluster() {
        let hello = |cluster: &'static str, lineage: Option<Lineage>, lost: u32| Hello {
            cluster_id: cluster.into(),
            member: 1,
            lost_nodes: vec![lost],
            lineage,
            ..Hello::default()
        };
        for lineage in [None, Some(first_generation(1))] {
            let [called, registered, restarted] = <[Fence; 3]>::default();
            let foreign = hello("b", lineage, 2);
            called.learn(b"", &foreign);
            restarted.load(called.record());
            assert_eq!(restarted.record(), FenceRecord::default());

            called.learn(b"", &hello("a", None, 3));
            assert!(called.register(4, b"a", None));
            assert_eq!(called.record().lost, [3]);

            registered.learn(b"", &foreign);
            assert!(!registered.register(4, b"a", None));
            assert!(registered.register(4, b"a", None));
            assert_eq!(registered.record(), FenceRecord::default());
        }
    }

    #[test]
    fn new_node_keeps_no_list_of_a_lower_generation() {
        let hello = |member: u32, lineage: Option<Lineage>, lost: u32| Hello {
            member,
            lost_nodes: vec![lost],
            lineage,
            ..Hello::default()
        };
        let higher = first_generation(2);
        for lower in [None, Some(first_generation(1))] {
            let [survivor, new] = <[Fence; 2]>::default();
            survivor.set_member(1);
            assert!(survivor.prepare(&higher) && survivor.enter(&higher, &[2]));
            new.learn(b"", &hello(2, lower, 1));
            new.learn(b"", &hello(4, Some(higher.clone()), 2));
            assert!(new.register(5, b"", Some(&higher)));
            survivor.learn(b"", &new.stamp(Hello::default()));
            assert!(!survivor.is_fenced());
            assert_eq!(new.record(), survivor.record());
        }
    }

    #[test]
    fn list_without_a_generation_keeps_its_stored_format() {
        let (stored, fence) = ([0x0a, 2, 1, 2], Fence::default());
        fence.set_member(2);
        fence.load(FenceRecord::decode(&stored[..]).unwrap());
        assert!(fence.is_fenced());
        assert_eq!(fence.record().encode_to_vec(), stored);
        assert_eq!(fence.stamp(Hello::default()).lineage, None);
    }

    #[tokio::test]
    async fn lost_node_cannot_fence_others() {
        let ((one, first), (two, _)) = (node(1).await, node(2).await);
        one.fence().add([2]);
        two.fence().add([1]);
        assert!(!reaches(&two, &first).await);
        assert!(!one.fence().is_fenced());
    }
}
