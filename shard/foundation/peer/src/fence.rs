//! Fencing of the nodes that a group recovery has declared lost (protocols.md §13).
//!
//! Every hello carries the sender's list of lost nodes, so the list spreads with each new link. A node accepts no link
//! from a node on its list. A node that finds itself on a list closes all links and opens no new ones.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use caucus_sync::atomic::{AtomicU32, Ordering};
use caucus_sync::{Mutex, watch};

use crate::{Hello, Link};

/// The lost nodes that this process knows of. The set only grows.
#[derive(Debug, Default)]
pub struct Fence {
    lost: watch::Sender<BTreeSet<u32>>,
    /// The ID under which this node has registered, or 0.
    member: AtomicU32,
    links: Mutex<Vec<Weak<Link>>>,
}

impl Fence {
    /// Sets the ID under which this node has registered.
    pub fn set_member(&self, node: u32) {
        self.member.store(node, Ordering::Relaxed);
    }

    /// Returns the ID under which this node has registered, or 0.
    pub fn member(&self) -> u32 {
        self.member.load(Ordering::Relaxed)
    }

    /// Adds lost nodes. A new one closes all links, because a link does not always know which node is at its other end.
    pub fn add(&self, nodes: impl IntoIterator<Item = u32>) {
        let has_grown = self.lost.send_if_modified(|lost| {
            let before = lost.len();
            lost.extend(nodes.into_iter().filter(|node| *node != 0));
            lost.len() > before
        });
        if has_grown {
            let links = std::mem::take(&mut *self.links.lock().expect("the mutex is not poisoned"));
            for link in links.iter().filter_map(Weak::upgrade) {
                link.close();
            }
        }
    }

    /// Subscribes to the set of lost nodes.
    pub fn subscribe(&self) -> watch::Receiver<BTreeSet<u32>> {
        self.lost.subscribe()
    }

    /// Whether this node has been declared lost.
    pub fn is_fenced(&self) -> bool {
        self.has(self.member())
    }

    pub(crate) fn has(&self, node: u32) -> bool {
        self.lost.borrow().contains(&node)
    }

    /// Registers a link for closing. Call this before the handshake reads the set.
    pub(crate) fn track(&self, link: &Arc<Link>) {
        let mut links = self.links.lock().expect("the mutex is not poisoned");
        links.retain(|link| link.strong_count() > 0);
        links.push(Arc::downgrade(link));
    }

    /// Adds this node's ID and the lost nodes to a hello.
    pub(crate) fn stamp(&self, hello: Hello) -> Hello {
        Hello {
            member: self.member(),
            lost_nodes: self.lost.borrow().iter().copied().collect(),
            ..hello
        }
    }

    /// Adopts the list in a peer's hello, unless the peer is unregistered or lost itself.
    pub(crate) fn learn(&self, theirs: &Hello) {
        if theirs.member != 0 && !self.has(theirs.member) {
            self.add(theirs.lost_nodes.iter().copied());
        }
    }

    /// Whether a caller must receive this node's list in place of a link: the caller is lost, or its list is outdated.
    pub(crate) fn turns_away(&self, theirs: &Hello) -> bool {
        let is_unknown = |node: &u32| !theirs.lost_nodes.contains(node);
        let is_outdated = self.member() != 0 && self.lost.borrow().iter().any(is_unknown);
        is_outdated || self.has(theirs.member)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::net::TcpListener;

    use super::*;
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

    #[tokio::test]
    async fn lost_node_cannot_fence_others() {
        let ((one, first), (two, _)) = (node(1).await, node(2).await);
        one.fence().add([2]);
        two.fence().add([1]);
        assert!(!reaches(&two, &first).await);
        assert!(!one.fence().is_fenced());
    }
}
