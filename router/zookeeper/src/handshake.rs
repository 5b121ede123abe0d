//! Handles the first message of a connection: a four-letter command or a session handshake.

use std::time::Duration;

use bytes::Bytes;
use caucus_access::{Accessor, Peer};
use caucus_zookeeper_wire::jute::{Input, Jute, Malformed, frame};
use caucus_zookeeper_wire::{Code, ConnectRequest, ConnectResponse};

use super::failure::ZkFailure;
use super::four_letter;
use super::session::ZkSession;
use super::tree::ZnodeTree;
use super::unauthenticated::{UnclaimedSession, is_signed_in};
use super::wire::ZkFraming;

/// The time to open or resume a session. It is below the limit of the whole handshake, so that an unavailable store is logged
/// and counted as a server error.
const SESSION_WAIT_MAX: Duration = Duration::from_secs(8);

/// Handles the first message. If a session is established, returns it with the highest revision that the client has
/// seen. `unclaimed` receives a new session whose client has yet to sign in.
pub(super) async fn greet(
    wire: &mut ZkFraming,
    tree: &ZnodeTree,
    (peer, client): (&Peer, &Accessor),
    unclaimed: &mut UnclaimedSession,
) -> Result<Option<(ZkSession, u64)>, ZkFailure> {
    let greeting = loop {
        peer.slot.set_busy(!wire.arrived.is_empty());
        if let Some(word) = wire.arrived.get(..4)
            && let Some(response) = four_letter::respond(tree, client, word).await
        {
            wire.out.extend_from_slice(response.as_bytes());
            wire.flush().await?;
            wire.end().await;
            return Ok(None);
        }
        if let Some(greeting) = wire.take()? {
            break greeting;
        }
        if !wire.read().await? {
            return Ok(None);
        }
    };
    let mut input = Input::new(greeting);
    let connect_request = ConnectRequest::read(&mut input);
    let connect_request = connect_request.map_err(|Malformed| Code::MarshallingError)?;
    // Clients before 3.4 neither send nor expect the read-only flag.
    let has_read_only_flag = !input.is_empty();
    let seen = connect_request.last_zxid.max(0).cast_unsigned();
    if connect_request.session == 0 {
        // A rejected client must not leave a new session behind.
        if tree.options.required_auth_schemes.is_empty() {
            establish(peer, client, client.options().timeout).await?;
        }
        is_known(seen, tree).await?;
    }
    let session = session(&connect_request, tree, client).await?;
    if let Some(session) = &session {
        if connect_request.session == 0 {
            unclaimed.id = (!is_signed_in(client)).then_some(session.id);
            client.record_action("open_session", Some(session.id)).await;
        }
        is_known(seen, tree).await?;
    }
    let response = match &session {
        None => ConnectResponse {
            password: Some(Bytes::from_static(&[0; 16])),
            ..ConnectResponse::default()
        },
        Some(session) => ConnectResponse {
            protocol: 0,
            timeout_ms: i32::try_from(session.session_timeout.as_millis()).unwrap_or(i32::MAX),
            session: session.id.cast_signed(),
            password: Some(session.secret.clone()),
        },
    };
    frame(&mut wire.out, |out| {
        response.write(out);
        if has_read_only_flag {
            false.write(out);
        }
    });
    wire.flush().await?;
    let Some(session) = session else {
        wire.end().await;
        let why = "the session has expired or belongs to another tree, or its password is wrong";
        return Err(ZkFailure::Disconnect(why.to_owned()));
    };
    Ok(Some((session, seen)))
}

/// Applies the connection limits. A refusal closes the connection, so that the client tries another node.
pub(super) async fn establish(
    peer: &Peer,
    client: &Accessor,
    wait_max: Duration,
) -> Result<(), ZkFailure> {
    let established = Box::pin(peer.slot.establish(client, wait_max)).await;
    established.map_err(|error| ZkFailure::Disconnect(error.to_string()))
}

/// Opens or resumes the requested session. Returns `None` if it has expired.
async fn session(
    connect_request: &ConnectRequest,
    tree: &ZnodeTree,
    client: &Accessor,
) -> Result<Option<ZkSession>, ZkFailure> {
    let session_timeout = tree.session_timeout(connect_request.timeout_ms);
    let deadline = tree.deadline(session_timeout.min(SESSION_WAIT_MAX));
    // A handshake has no error codes, so only the log can name the followed store.
    let is_primary = tree.accessor.check_primary();
    is_primary.map_err(|error| ZkFailure::Disconnect(error.to_string()))?;
    match connect_request.session.cast_unsigned() {
        0 => {
            tree.found(deadline).await?;
            tree.open(session_timeout, deadline).await.map(Some)
        }
        // A resumption reads no key, because a read would wait behind those of other clients.
        id => {
            tree.check_map()?;
            let password = connect_request.password.as_deref();
            // Copy, because the session would pin a request of any size.
            let secret = Bytes::copy_from_slice(password.unwrap_or_default());
            tree.attach(id, secret, session_timeout, is_signed_in(client), deadline)
                .await
        }
    }
}

/// Rejects a client that has seen a revision that this cluster never granted, because it comes from another cluster. An
/// expired session is reported instead of this error, or the client would retry forever.
async fn is_known(seen: u64, tree: &ZnodeTree) -> Result<(), ZkFailure> {
    let deadline = tree.deadline(tree.options.session_timeout_min);
    let newest = tree.clamp_zxid(seen, deadline).await?;
    match seen <= newest {
        true => Ok(()),
        false => Err(ZkFailure::Disconnect(format!(
            "the client has seen revision {seen}, but the latest is {newest}: it was connected to \
             another cluster"
        ))),
    }
}
