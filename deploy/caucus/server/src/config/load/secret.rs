//! The defaults that a secret file supplies. They replace only values that are still those of the reference.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::path::Path;

use caucus_process::clock::unix_ms;
use caucus_tls::{InitialNode, Secret};

use super::{Error, Layers};
use crate::config::security::host_of;
use crate::config::{Config, Listen, OpenPort, PeerTls, PlacementMember};
use crate::creation;
use crate::identity::stored_node;

/// The file that is used if it exists beside the configuration file.
const FILE_NAME: &str = "cluster.secret";
/// The data directory of a node with a secret file. A relative one would depend on the working directory.
const DATA_DIR: &str = "/var/lib/caucus";
const UNLISTED: &str = "node.id: no node of the secret file has an address of this machine, so this node joins as an \
    additional one; if it is an initial node, as behind NAT, set node.id";

impl Layers {
    /// Adds the defaults of the node's secret file, if it has one. With `joins`, the node is not an initial node.
    pub(crate) fn secret(mut self, config_file: Option<&Path>, joins: bool) -> Result<Self, Error> {
        let mut warnings = std::mem::take(&mut self.warnings);
        let mut config = self.read()?;
        let beside = config_file.map(|file| file.with_file_name(FILE_NAME));
        if let Some(file) = config
            .security
            .secret()
            .or(beside.filter(|file| file.exists()))
        {
            let secret = Secret::read(&file).map_err(|error| Error::new("secret file", error))?;
            config.security.secret_file = file;
            let expects_entry = !joins && config.cluster.seeds.is_empty();
            apply(&mut config, &secret, joins)?;
            if expects_entry
                && stored_node(&config.node.data_dir).is_none()
                && !config.cluster.seeds.is_empty()
            {
                warnings.push(UNLISTED.to_owned());
            }
        }
        Ok(Layers {
            warnings,
            ..Layers::of(config)
        })
    }
}

/// Sets a field unless it differs from the reference.
fn fill<T: PartialEq>(field: &mut T, reference: &T, value: T) {
    if field == reference {
        *field = value;
    }
}

fn apply(config: &mut Config, secret: &Secret, joins: bool) -> Result<(), Error> {
    let reference = Config::default();
    // The other nodes of an older cluster may not have the file yet.
    let is_open = config.security.is_open(OpenPort::Peers)
        || secret.nodes.is_empty() && config.listen.peer.ip().is_loopback();
    let peers = if is_open { PeerTls::Use } else { PeerTls::Only };
    fill(&mut config.tls.peers, &PeerTls::Off, peers);
    let nodes = &secret.nodes[..];
    if nodes.is_empty() {
        return Ok(());
    }
    fill(
        &mut config.node.data_dir,
        &reference.node.data_dir,
        DATA_DIR.into(),
    );
    let (stored_id, stored_ip) = stored_node(&config.node.data_dir).unzip();
    let has_joined = stored_id.is_some_and(|id| id as usize > nodes.len());
    let joins = joins || has_joined || !config.cluster.seeds.is_empty();
    let index = match config.node.id {
        0 => find(nodes, &config.listen, joins, stored_id)?,
        id => Some(id as usize - 1).filter(|index| *index < nodes.len()),
    };
    match index {
        Some(index) => listen_as(&mut config.listen, &nodes[index], &reference.listen),
        None => listen_beside(
            &mut config.listen,
            nodes,
            stored_ip.flatten(),
            &reference.listen,
        )?,
    }
    if let Some(index) = index.filter(|_| !joins) {
        config.node.id = index as u32 + 1;
    }
    let (cluster, reference) = (&mut config.cluster, &reference.cluster);
    if config.node.id == 0 {
        let seeds = nodes.iter().map(|node| node.peer.clone()).collect();
        fill(&mut cluster.seeds, &reference.seeds, seeds);
        return Ok(());
    }
    // An even number of members would tolerate no more failures than the odd one below it.
    let members = nodes.iter().take((nodes.len() - 1).min(4) / 2 * 2 + 1);
    let member = |(node, id): (&InitialNode, u32)| PlacementMember {
        id,
        peer: node.peer.clone(),
    };
    let members = members.zip(1..).map(member).collect();
    let count = nodes.len() as u32;
    fill(
        &mut cluster.initial_placement,
        &reference.initial_placement,
        members,
    );
    fill(&mut cluster.initial_nodes, &reference.initial_nodes, count);
    fill(
        &mut cluster.replication,
        &reference.replication,
        count.min(reference.replication),
    );
    // The file promises a secure cluster, so it does not permit an open one. A setting may be left from an earlier cluster.
    if config.security.open.is_empty()
        && !creation::is_valid(&cluster.create_before, (unix_ms() / 1000) as i64)
    {
        cluster.create_before.clone_from(&secret.create_before);
    }
    Ok(())
}

/// Returns the index of the initial node that has this machine's address, and that agrees with the listen settings.
fn find(
    nodes: &[InitialNode],
    listen: &Listen,
    joins: bool,
    stored_id: Option<u32>,
) -> Result<Option<usize>, Error> {
    let found = (0..nodes.len()).filter(|index| is_here(&nodes[*index], listen));
    match (&Vec::from_iter(found)[..], stored_id) {
        ([index], _) => Ok(Some(*index)),
        // With `ip_nonlocal_bind`, every address seems local.
        ([_, ..], Some(id)) => Ok(Some(id as usize - 1).filter(|index| *index < nodes.len())),
        ([], _) if joins => Ok(None),
        ([], Some(id)) => Err(Error::transient(format!(
            "the data directory belongs to node {id}, but this machine does not have that node's address {}; if the \
             address has changed, set listen.client, listen.peer and cluster.seeds",
            nodes[id as usize - 1].peer
        ))),
        // An initial node must not join as an additional one, only because its name is missing from DNS for a moment.
        ([], None) => match nodes.iter().find(|node| resolve(&node.peer).is_empty()) {
            Some(node) => Err(Error::transient(format!(
                "cannot resolve {}, which may be this machine; set node.id, or use `caucus join`",
                node.peer
            ))),
            None => Ok(None),
        },
        (_, _) => Err(Error::new(
            "secret file",
            "several of its nodes have an address of this machine; select one with `--set node.id=N`, or give a joining node \
             its own --listen-client and --listen-peer",
        )),
    }
}

fn is_here(node: &InitialNode, listen: &Listen) -> bool {
    if !listen.advertise_peer.is_empty() {
        return listen.advertise_peer == node.peer;
    }
    let reference = Config::default().listen;
    let agrees = |address: &str, configured: SocketAddr, default: SocketAddr| {
        resolve(address).into_iter().any(|address| {
            let has_ip = configured.ip().is_unspecified() || configured.ip() == address.ip();
            let is_same = has_ip && configured.port() == address.port();
            is_local(address.ip()) && (configured == default || is_same)
        })
    };
    agrees(&node.peer, listen.peer, reference.peer)
        && agrees(&node.client, listen.client, reference.client)
}

fn resolve(address: &str) -> Vec<SocketAddr> {
    address.to_socket_addrs().into_iter().flatten().collect()
}

fn is_local(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_ok()
}

fn port_of(address: &str) -> u16 {
    let port = address
        .rsplit_once(':')
        .and_then(|(_, port)| port.parse().ok());
    port.unwrap_or_default()
}

/// Takes the addresses of an initial node.
fn listen_as(listen: &mut Listen, node: &InitialNode, reference: &Listen) {
    // Many machines resolve their own name to loopback, and a node behind NAT does not have its public address.
    let bound = |address: &str| {
        let ip = host_of(address).parse().ok().filter(|ip| is_local(*ip));
        SocketAddr::new(ip.unwrap_or(Ipv6Addr::UNSPECIFIED.into()), port_of(address))
    };
    fill(&mut listen.client, &reference.client, bound(&node.client));
    fill(&mut listen.peer, &reference.peer, bound(&node.peer));
    fill(
        &mut listen.advertise_client,
        &reference.advertise_client,
        node.client.clone(),
    );
    fill(
        &mut listen.advertise_peer,
        &reference.advertise_peer,
        node.peer.clone(),
    );
}

/// Takes the ports of the first initial node, and the address of the last start, or else that from which this machine
/// reaches the initial nodes.
fn listen_beside(
    listen: &mut Listen,
    nodes: &[InitialNode],
    stored_ip: Option<IpAddr>,
    reference: &Listen,
) -> Result<(), Error> {
    let stored_ip = stored_ip.filter(|ip| is_local(*ip));
    let ip = || stored_ip.map_or_else(|| source_address(nodes), Ok);
    let ports = [
        (
            &mut listen.client,
            &mut listen.advertise_client,
            reference.client,
            &nodes[0].client,
        ),
        (
            &mut listen.peer,
            &mut listen.advertise_peer,
            reference.peer,
            &nodes[0].peer,
        ),
    ];
    for (bound, advertised, default, first) in ports {
        if *bound == default {
            *bound = SocketAddr::new(ip()?, port_of(first));
        } else if bound.ip().is_unspecified() && advertised.is_empty() {
            *advertised = SocketAddr::new(ip()?, bound.port()).to_string();
        }
    }
    Ok(())
}

fn source_address(nodes: &[InitialNode]) -> Result<IpAddr, Error> {
    // Connecting a UDP socket selects a route, and sends nothing.
    let source = |to: SocketAddr| {
        let any = match to {
            SocketAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
            SocketAddr::V6(_) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
        };
        let socket = UdpSocket::bind((any, 0)).ok()?;
        socket.connect(to).ok()?;
        Some(socket.local_addr().ok()?.ip())
    };
    let found = nodes
        .iter()
        .flat_map(|node| resolve(&node.peer))
        .find_map(source);
    found.ok_or_else(|| {
        Error::transient(
            "this machine has no route to the initial nodes; set listen.client and listen.peer"
                .to_owned(),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ValidatedConfig;

    /// An address that no machine has.
    const REMOTE: &str = "192.0.2";
    const FILE_DEADLINE: &str = "2200-01-01T00:00:00Z";

    fn load(hosts: &[String], settings: &str, joins: bool) -> Result<ValidatedConfig, String> {
        let dir = tempfile::tempdir().unwrap();
        let mut secret = Secret::generate().unwrap();
        secret.nodes = Vec::from_iter(hosts.iter().map(|host| InitialNode {
            client: format!("{host}:8400"),
            peer: format!("{host}:8401"),
        }));
        secret.create_before = FILE_DEADLINE.to_owned();
        std::fs::write(dir.path().join(FILE_NAME), secret.to_text()).unwrap();
        let settings = format!("node.data_dir={} {settings}", dir.path().display());
        let layers = settings
            .split_whitespace()
            .try_fold(Layers::reference(), Layers::assignment);
        let layers = layers
            .unwrap()
            .secret(Some(&dir.path().join("caucus.toml")), joins);
        layers
            .and_then(Layers::check)
            .map_err(|error| error.to_string())
    }

    fn hosts(network: &str, count: u32) -> Vec<String> {
        (1..=count)
            .map(|host| format!("{network}.{host}"))
            .collect()
    }

    #[test]
    fn a_node_takes_the_entry_with_its_address() {
        let mut hosts = hosts(REMOTE, 3);
        hosts[1] = "127.0.0.1".to_owned();
        let config = load(&hosts, "", false).unwrap();
        assert_eq!((config.node.id, config.tls.peers), (2, PeerTls::Only));
        assert_eq!(config.listen.client.to_string(), "127.0.0.1:8400");
        assert_eq!(config.advertise_peer(), "127.0.0.1:8401");
        assert!(config.has_client_tls() && config.requires_credentials() && config.creates_root());

        let replacement = load(&hosts, "", true).unwrap();
        assert_eq!(
            (replacement.node.id, replacement.cluster.seeds.len()),
            (0, 3)
        );
        assert_eq!(replacement.listen, config.listen);
    }

    #[test]
    fn the_number_of_nodes_determines_placement_and_replication() {
        for (count, members, replication) in [
            (1, 1, 1),
            (2, 1, 2),
            (3, 3, 3),
            (4, 3, 3),
            (5, 5, 3),
            (9, 5, 3),
        ] {
            let config = load(&hosts(REMOTE, count), "node.id=1", false).unwrap();
            let cluster = &config.cluster;
            let found = (
                cluster.initial_nodes,
                cluster.initial_placement.len(),
                cluster.replication,
            );
            assert_eq!(found, (count, members, replication));
            assert!(config.listen.peer.ip().is_unspecified());
        }
    }

    #[test]
    fn several_local_entries_need_a_choice() {
        let hosts = hosts("127.0.0", 3);
        assert!(load(&hosts, "", false).unwrap_err().contains("node.id=N"));
        for choice in [
            "node.id=3",
            "listen.peer=127.0.0.3:8401",
            "listen.advertise_peer=127.0.0.3:8401",
        ] {
            let config = load(&hosts, choice, false).unwrap();
            assert_eq!(
                (config.node.id, &config.advertise_client()[..]),
                (3, "127.0.0.3:8400")
            );
        }
    }

    #[test]
    fn the_file_permits_only_a_secure_cluster() {
        for (setting, expected) in [
            ("", FILE_DEADLINE),
            ("cluster.create_before=2000-01-01T00:00:00Z", FILE_DEADLINE),
            (
                "cluster.create_before=2199-01-01T00:00:00Z",
                "2199-01-01T00:00:00Z",
            ),
            ("security.open=peers", ""),
        ] {
            let config = load(&hosts("127.0.0", 1), setting, false).unwrap();
            assert_eq!(config.cluster.create_before, expected, "{setting}");
        }
    }

    #[test]
    fn a_joined_node_keeps_its_address_without_a_route_to_the_initial_nodes() {
        let gone = [InitialNode {
            client: "gone:8400".to_owned(),
            peer: "gone:8401".to_owned(),
        }];
        let reference = Config::default().listen;
        let mut listen = reference.clone();
        listen_beside(&mut listen, &gone, "127.0.0.4".parse().ok(), &reference).unwrap();
        assert_eq!(listen.peer.to_string(), "127.0.0.4:8401");
    }

    #[test]
    fn an_unlisted_node_joins() {
        let config = load(&hosts("127.0.0", 3), "listen.peer=0.0.0.0:9401", false).unwrap();
        assert_eq!((config.node.id, config.cluster.seeds.len()), (0, 3));
        assert_eq!(config.advertise_peer(), "127.0.0.1:9401");
    }
}
