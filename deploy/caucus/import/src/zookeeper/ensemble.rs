//! Reads the znodes of a running ensemble through the client protocol.

use std::collections::VecDeque;
use std::io;
use std::time::{Duration, Instant};

use caucus_cli::fatal::Fatal;
use caucus_zookeeper_wire::client::Client;
use caucus_zookeeper_wire::{Acl, Auth, Code, Path, Read, Request, ZkResponse};

use super::source::{SourceTree, SourceZnode, shown};
use super::{Args, PAUSE};

const SESSION_MS: i32 = 30_000;
/// The maximum wait for a server. The session has expired by then.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(SESSION_MS as u64);
/// The number of znodes whose reads are pipelined.
const BATCH_SIZE: usize = 64;

/// The reason a pass over the ensemble failed.
pub(super) enum EnsembleError {
    /// The connection failed, and another server may succeed.
    Retryable(String),
    Permanent(String),
}

impl From<io::Error> for EnsembleError {
    fn from(error: io::Error) -> EnsembleError {
        EnsembleError::Retryable(format!("the source: {error}"))
    }
}

async fn with_timeout<T>(step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let done = tokio::time::timeout(RESPONSE_TIMEOUT, step).await;
    done.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// Opens a session on any server of the ensemble.
pub(super) async fn connect(args: &Args) -> Result<Client, Fatal> {
    let begun = Instant::now();
    let mut why = String::new();
    while begun.elapsed().as_secs() <= args.patience {
        for address in &args.from {
            match with_timeout(Client::open(address, SESSION_MS)).await {
                Ok(mut client) => {
                    if let Some(auth) = &args.auth {
                        let auth = Request::Auth(Auth {
                            kind: 0,
                            scheme: "digest".to_owned(),
                            proof: Some(auth.clone().into()),
                        });
                        with_timeout(client.call(auth))
                            .await
                            .map_err(Fatal::failed)?;
                    }
                    return Ok(client);
                }
                Err(error) => why = format!("{address}: {error}"),
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
    Err(Fatal::failed(why))
}

/// Waits until the server has caught up with its leader, and returns the latest zxid.
pub(super) async fn latest_zxid(source: &mut Client) -> io::Result<i64> {
    let path = "/".to_owned();
    Ok(with_timeout(source.call(Request::Sync(Path { path })))
        .await?
        .zxid)
}

/// Reads all znodes breadth-first.
pub(super) async fn read_tree(source: &mut Client) -> Result<SourceTree, EnsembleError> {
    // A follower serves reads while it lags, and a pass without changes ends the import.
    latest_zxid(source).await?;
    let mut tree = SourceTree::default();
    let mut queue = VecDeque::from(["/".to_owned()]);
    while !queue.is_empty() {
        let paths: Vec<String> = queue.drain(..queue.len().min(BATCH_SIZE)).collect();
        for path in &paths {
            let read = || Read {
                path: path.clone(),
                watch: false,
            };
            source.enqueue(Request::GetAcl(Path { path: path.clone() }));
            source.enqueue(Request::GetChildren2(read()));
            source.enqueue(Request::GetData(read()));
        }
        with_timeout(source.flush()).await?;
        for path in paths {
            match receive(source, path).await? {
                None => {}
                Some((znode, _)) if znode.stat.ephemeral_owner != 0 => tree.ephemeral += 1,
                Some((znode, children)) => {
                    let parent = znode.path.trim_end_matches('/');
                    queue.extend(children.iter().map(|name| format!("{parent}/{name}")));
                    tree.znodes.push(znode);
                }
            }
        }
    }
    tree.zxid = source.zxid();
    Ok(tree)
}

/// Returns a znode and the names of its children, or `None` if the znode has been deleted in the meantime.
async fn receive(
    source: &mut Client,
    path: String,
) -> Result<Option<(SourceZnode, Vec<String>)>, EnsembleError> {
    let mut next = async || match with_timeout(source.respond()).await {
        Ok(reply) => Ok(reply.response),
        Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
            let why = format!("the znode {} is too large: {error}", shown(&path));
            Err(EnsembleError::Permanent(why))
        }
        Err(error) => Err(error.into()),
    };
    match (next().await?, next().await?, next().await?) {
        (
            Ok(ZkResponse::Acl(acl, _)),
            Ok(ZkResponse::Children(children, _)),
            Ok(ZkResponse::Data(data, stat)),
        ) => {
            let is_masked = |entry: &Acl| entry.scheme == "digest" && entry.id.ends_with(":x");
            let znode = SourceZnode {
                path,
                data,
                acl: (!acl.iter().any(is_masked)).then(|| acl.into()),
                // ZooKeeper stores the number of created children, but reports creations plus deletions as `cversion`.
                created: stat.cversion.wrapping_add(stat.children).cast_unsigned() / 2,
                stat,
            };
            Ok(Some((znode, children)))
        }
        (Err(Code::NoNode), ..) | (_, Err(Code::NoNode), _) | (.., Err(Code::NoNode)) => Ok(None),
        _ => Err(EnsembleError::Permanent(format!(
            "{path} cannot be read: use --auth with a user who has read permission on it"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use caucus_cli::endpoints::Cluster;
    use caucus_cli::output::OutputFormat;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::zookeeper::read_source;

    /// Returns a silent server, and the options that import from it.
    async fn server(patience: u64) -> (tokio::net::TcpListener, Args) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let args = Args {
            from: vec![listener.local_addr().unwrap().to_string()],
            data_dir: None,
            data_log_dir: None,
            auth: None,
            into: String::new(),
            resume: None,
            patience,
            quiet: true,
            cluster: Cluster {
                endpoints: Vec::new(),
                timeout: Duration::ZERO,
                has_explicit_timeout: false,
                waits_for_cluster: false,
                tls: Default::default(),
                sign_in: Default::default(),
            },
            output: OutputFormat::Json,
        };
        (listener, args)
    }

    async fn session() -> (Client, tokio::net::TcpStream) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let accept = async {
            let (mut connection, _) = listener.accept().await.unwrap();
            connection.set_nodelay(true).unwrap();
            // The response to the handshake has an empty password.
            connection.write_u32(20).await.unwrap();
            connection.write_all(&[0; 20]).await.unwrap();
            connection
        };
        let (client, connection) = tokio::join!(Client::open(&address, SESSION_MS), accept);
        (client.unwrap(), connection)
    }

    #[tokio::test]
    async fn a_pass_starts_with_a_sync() {
        const SYNC: i32 = 9;
        let (mut client, mut connection) = session().await;
        let first_operation = async move {
            // The handshake, the length and the xid precede the operation.
            let mut skipped = vec![0; connection.read_u32().await.unwrap() as usize + 8];
            connection.read_exact(&mut skipped).await.unwrap();
            connection.read_i32().await.unwrap()
        };
        tokio::select! {
            _ = read_tree(&mut client) => panic!("the server has not responded"),
            operation = first_operation => assert_eq!(operation, SYNC),
        }
    }

    #[tokio::test]
    async fn a_silent_server_causes_a_retryable_error() {
        for responds_to_sync in [false, true] {
            let (mut client, mut connection) = session().await;
            if responds_to_sync {
                // The length and the xid precede the zxid, the error code and an empty path.
                let response = [20, 1, 0, 0, 0, 0].map(u32::to_be_bytes).concat();
                connection.write_all(&response).await.unwrap();
            }
            tokio::time::pause();
            let read = tokio::time::timeout(10 * RESPONSE_TIMEOUT, read_tree(&mut client)).await;
            assert!(matches!(read, Ok(Err(EnsembleError::Retryable(_)))));
            tokio::time::resume();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_handshake_without_a_response_is_retried() {
        let (listener, args) = server(u64::MAX).await;
        let retry = async {
            let _silent = listener.accept().await.unwrap();
            tokio::time::timeout(100 * RESPONSE_TIMEOUT, listener.accept()).await
        };
        tokio::select! {
            done = connect(&args) => panic!("{done:?}"),
            accepted = retry => assert!(matches!(accepted, Ok(Ok(_)))),
        }
    }

    #[tokio::test]
    async fn a_pass_that_outlasts_the_retry_period_is_retried() {
        let (listener, args) = server(1).await;
        let (mut client, connection) = session().await;
        let retry = async {
            // The retry period counts whole seconds of the real clock.
            tokio::time::sleep(Duration::from_secs(args.patience)).await;
            drop(connection);
            listener.accept().await
        };
        tokio::select! {
            biased;
            done = read_source(&args, &mut client) => panic!("{done:?}"),
            accepted = retry => assert!(accepted.is_ok()),
        }
    }
}
