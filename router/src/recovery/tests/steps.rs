//! Recoveries against mock nodes, whose state changes between two steps.

use std::collections::BTreeSet;
use std::future::{pending, ready};
use std::io;
use std::sync::Arc;

use caucus_api::recovery::{RecoveryRequest, RecoveryResponse, RecoveryStep, VoterSet};
use caucus_node_client::{LinksOptions, Maps, NodeLinks, PlacementClient};
use caucus_peer::{
    Frame, Handler, Hello, Link, Listener, Net, Peers, PeersOptions, ServerOptions, Socket, serve,
};
use caucus_sync::Mutex;
use futures::future::BoxFuture;
use prost::Message;
use tokio::io::{DuplexStream, duplex};
use tokio::sync::mpsc;

use super::{ClusterSurvey, RecoveryError, content, member, replica_of, survey_of};
use crate::{Router, RouterOptions};

/// Connects every address to the mock nodes, in memory.
struct MockNodesDialer(mpsc::UnboundedSender<DuplexStream>);

struct MockNodesListener(mpsc::UnboundedReceiver<DuplexStream>);

impl Net for MockNodesDialer {
    fn connect(&self, _: String) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
        let (near, far) = duplex(1 << 16);
        self.0.send(far).unwrap();
        Box::pin(ready(Ok(Box::new(near) as Box<dyn Socket>)))
    }
}

impl Listener for MockNodesListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Socket>, String)>> {
        Box::pin(async move {
            match self.0.recv().await {
                Some(far) => Ok((Box::new(far) as Box<dyn Socket>, String::new())),
                None => pending().await,
            }
        })
    }
}

/// Nodes that undergo a `change` after the seal of `group`, and reject the update of the catalog.
struct MockNodes {
    state: Mutex<ClusterSurvey>,
    group: u32,
    change: fn(&mut ClusterSurvey),
}

impl MockNodes {
    fn execute(&self, request: RecoveryRequest) -> Result<RecoveryResponse, &'static str> {
        let state = &mut *self.state.lock().unwrap();
        let node = state.nodes.get_mut(&request.node).ok_or("lost")?;
        if request.is_superseded_by(node.lineage.as_ref()) {
            return Err("superseded");
        }
        let mut response = RecoveryResponse::default();
        match request.step.unwrap() {
            RecoveryStep::Inspect(_) => response.survey = Some(node.clone()),
            RecoveryStep::PrepareGeneration(lineage) => node.lineage = Some(lineage),
            RecoveryStep::Seal(sealed) if sealed.group == self.group => (self.change)(state),
            RecoveryStep::Fence(_) | RecoveryStep::Protect(_) | RecoveryStep::Seal(_) => {}
            _ => return Err("catalog update"),
        }
        Ok(response)
    }
}

impl Handler for MockNodes {
    fn frame(&self, link: &Arc<Link>, frame: Frame) {
        let executed = self.execute(RecoveryRequest::decode(frame.body.clone()).unwrap());
        let response = executed.unwrap_or_else(|error| RecoveryResponse {
            error: error.to_owned(),
            ..RecoveryResponse::default()
        });
        let body = response.encode_to_vec().into();
        link.send_now(frame.reply(body)).unwrap();
    }
}

/// Starts the recovery of groups 0 to 2, and returns why it is interrupted. Group 1 also has a lagging learner.
async fn interruption_after_seal(group: u32, change: fn(&mut ClusterSurvey)) -> String {
    let mut survey = survey_of(content(), &[3, 4, 5]);
    let mut learner = replica_of(&mut survey, 1, 3).clone();
    (learner.member, learner.last_index, learner.applied) = (member(1, 5), 9, 9);
    survey.nodes.get_mut(&5).unwrap().replicas.push(learner);
    let (maps, lost) = (Maps::default(), survey.lost_nodes());
    maps.publish(survey.map.clone());

    let (dialed, accepted) = mpsc::unbounded_channel();
    let options = ServerOptions {
        cluster_name: "test".to_owned(),
        links_max: 16,
    };
    let state = Mutex::new(survey);
    let nodes = Arc::new(MockNodes {
        state,
        group,
        change,
    });
    let listener = MockNodesListener(accepted);
    tokio::spawn(serve(listener, options, nodes, Default::default()));

    let net = Arc::new(MockNodesDialer(dialed));
    let peers = Peers::new(net, Hello::new("test", 0), PeersOptions::default());
    let links = NodeLinks::new(peers.clone(), LinksOptions::default(), 42, None);
    let placement = PlacementClient::new(peers, Vec::new());
    let router = Router::new(RouterOptions::default(), links, placement, maps);
    match router.recover_groups(&BTreeSet::new(), &lost).await {
        Err(RecoveryError::Interrupted(why)) => why,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn recovery_ends_if_a_sealed_survivor_stops() {
    let unchanged = interruption_after_seal(1, |_| ()).await;
    assert_eq!(unchanged, "node 5: catalog update");
    let why = interruption_after_seal(1, |survey| {
        let replicas = &mut survey.nodes.get_mut(&3).unwrap().replicas;
        replicas.retain(|it| it.member.group != 1);
    });
    assert_eq!(why.await, "the replica of group 1 on node 3 has stopped");
}

#[tokio::test(start_paused = true)]
async fn recovery_ends_if_another_one_starts() {
    // Another seal follows that of group 1, and a survey follows that of group 2.
    for (group, expected) in [
        (1, "node 4: superseded"),
        (2, "another recovery has started"),
    ] {
        let why = interruption_after_seal(group, ClusterSurvey::start_generation);
        assert_eq!(why.await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn recovery_ends_if_a_data_group_resumes() {
    let why = interruption_after_seal(1, |survey| {
        let members = vec![member(1, 3)];
        replica_of(survey, 1, 3).voters = vec![VoterSet { members }];
    });
    assert_eq!(why.await, "group 1 has regained its quorum");
}
