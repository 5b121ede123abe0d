//! Executes a session's requests, batch by batch.

use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use caucus_access::{Frontend, Peer};
use caucus_api::shard::ZnodeId;
use caucus_router::LeaseError;
use caucus_zookeeper::{Answer, Auth, ClientInfo, Code, Request, WatchOf};
use futures::future::{BoxFuture, try_join_all};
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue};
use tokio::time::{Instant, timeout_at};

use super::acl::{self, DIGEST, IP, SUPER};
use super::failure::Failure;
use super::pipeline::{Asked, Run};
use super::session::Session;
use super::tree::Tree;
use super::watches::{Kind, Reader, Told};
use super::write::refusal;

/// The context for executing a connection's requests.
#[derive(Clone)]
pub(super) struct Client {
    pub(super) tree: Arc<Tree>,
    /// The frontend bound to the client's principal.
    pub(super) frontend: Frontend,
    pub(super) peer: Arc<Peer>,
    pub(super) session: Session,
    /// The client's authenticated identities.
    pub(super) ids: Vec<ZnodeId>,
    /// The connection's handle for its watches.
    pub(super) reader: Reader,
}

/// A response that has yet to be written.
pub(super) struct Reply {
    pub(super) xid: i32,
    pub(super) kind: i32,
    /// The highest revision that the response reflects, or 0 for none.
    pub(super) shown: u64,
    pub(super) answer: Result<Answer, Code>,
    /// The watches that become active once the response is written.
    pub(super) set: Vec<(String, Kind)>,
}

/// The result of a batch.
#[derive(Default)]
pub(super) struct Ran {
    pub(super) replies: Vec<Reply>,
    /// The events to send before the replies.
    pub(super) told: Vec<Told>,
    /// The client with its new identity, if the batch authenticated it.
    pub(super) client: Option<Box<Client>>,
    /// Whether to close the connection after writing the replies.
    pub(super) ends: bool,
}

impl FromIterator<Reply> for Ran {
    fn from_iter<T: IntoIterator<Item = Reply>>(replies: T) -> Ran {
        Ran {
            replies: replies.into_iter().collect(),
            ..Ran::default()
        }
    }
}

/// The result of a read.
pub(super) struct Found {
    pub(super) answer: Result<Answer, Code>,
    /// The revision at which the read was served.
    pub(super) at: u64,
    /// The newest revision that the result reflects.
    pub(super) shown: u64,
    pub(super) set: Vec<(String, Kind)>,
}

impl Client {
    pub(super) fn is_super(&self) -> bool {
        acl::is_super(&self.ids)
    }

    pub(super) fn deadline(&self) -> Instant {
        self.tree.deadline(self.session.life)
    }

    /// Executes a batch. `seen` is the highest revision that the client has seen.
    ///
    /// Returns only after all watch events up to the revisions in the responses have been queued, because those events
    /// must be sent first.
    pub(super) fn run(
        self: Arc<Client>,
        run: Run,
        seen: u64,
    ) -> BoxFuture<'static, Result<Ran, Failure>> {
        Box::pin(async move {
            let deadline = self.deadline();
            let ran = match run {
                Run::Reads(asked) => self.read_all(asked, seen, deadline).await?,
                Run::Writes(asked) => self.write_all(&asked, deadline).await?,
                Run::Alone(asked) => match self.alone(&asked, seen, deadline).await {
                    Err(Failure::Told(code)) => [refusal(&asked, code)].into_iter().collect(),
                    done => done?,
                },
            };
            let shown = ran.replies.iter().map(|reply| reply.shown).max();
            if let Some(shown) = shown.filter(|shown| *shown > 0 && self.reader.watches()) {
                let reached = timeout_at(deadline, self.tree.lane.reach(shown)).await;
                reached
                    .map_err(|_| Failure::Cut("timed out waiting for watch events".to_owned()))?;
            }
            Ok(ran)
        })
    }

    /// Executes reads concurrently. They may be served out of order, so a read that is older than an earlier response
    /// is repeated.
    async fn read_all(
        &self,
        asked: Vec<Asked>,
        seen: u64,
        deadline: Instant,
    ) -> Result<Ran, Failure> {
        let found = match &asked[..] {
            [asked] => vec![self.read(&asked.request, seen, deadline).await?],
            asked => {
                let reads = asked.iter();
                try_join_all(reads.map(|asked| self.read(&asked.request, seen, deadline))).await?
            }
        };
        let (mut newest, mut replies) = (seen, Vec::with_capacity(found.len()));
        for (asked, mut found) in asked.into_iter().zip(found) {
            if found.at < newest {
                let set = std::mem::take(&mut found.set);
                found = self.look(&asked.request, newest, deadline).await?;
                found.set = set;
            }
            newest = newest.max(found.shown);
            replies.push(Reply {
                xid: asked.xid,
                kind: asked.request.kind(),
                shown: found.shown,
                answer: found.answer,
                set: found.set,
            });
        }
        Ok(replies.into_iter().collect())
    }

    async fn alone(&self, asked: &Asked, seen: u64, deadline: Instant) -> Result<Ran, Failure> {
        let mut ran = Ran::default();
        let answer = match &asked.request {
            Request::SetWatches(set) => {
                ran.told = self.watch_again(set.clone(), deadline).await?;
                Ok(Answer::Empty)
            }
            Request::SetWatches2(set) => {
                ran.told = self.watch_again(set.once.clone(), deadline).await?;
                let persistent = set.persistent.iter().map(|path| (path, Kind::Persistent));
                let recursive = set.recursive.iter().map(|path| (path, Kind::Recursive));
                for (path, kind) in persistent.chain(recursive) {
                    self.tree
                        .lane
                        .add(&self.reader, path, kind, set.once.seen.cast_unsigned());
                }
                Ok(Answer::Empty)
            }
            Request::AddWatch(watch) => self.add_watch(watch, seen, deadline).await?,
            Request::CheckWatches(watch) => self.has_watch(watch, false),
            Request::RemoveWatches(watch) => self.has_watch(watch, true),
            Request::Auth(auth) => match self.identify(auth).await {
                Some(client) => {
                    ran.client = Some(Box::new(client));
                    Ok(Answer::Empty)
                }
                None => {
                    ran.ends = true;
                    Err(Code::AuthFailed)
                }
            },
            Request::Close => {
                // Revoke as the system, so that the ephemeral znodes are deleted regardless of the client's
                // permissions.
                let frontend = self.tree.frontend.as_system();
                match frontend.revoke(self.session.id, deadline).await {
                    Ok(()) | Err(LeaseError::NotFound) => {}
                    Err(error) => return Err(error.into()),
                }
                ran.ends = true;
                Ok(Answer::Empty)
            }
            Request::WhoAmI => {
                let known = self.ids.iter().map(|id| ClientInfo {
                    scheme: id.scheme.clone(),
                    user: match id.scheme.as_str() {
                        DIGEST => id.id.split(':').next().unwrap_or_default().to_owned(),
                        _ => id.id.clone(),
                    },
                });
                Ok(Answer::Who(known.collect()))
            }
            _ => Err(Code::Unimplemented),
        };
        ran.replies.push(Reply {
            xid: asked.xid,
            kind: asked.request.kind(),
            shown: 0,
            answer,
            set: Vec::new(),
        });
        Ok(ran)
    }

    async fn add_watch(
        &self,
        watch: &WatchOf,
        seen: u64,
        deadline: Instant,
    ) -> Result<Result<Answer, Code>, Failure> {
        let kind = match watch.kind {
            0 => Kind::Persistent,
            1 => Kind::Recursive,
            _ => return Ok(Err(Code::BadArguments)),
        };
        self.tree.lane.stand(deadline).await?;
        // Changes from before this request do not trigger the watch.
        let now = self.frontend.granted(deadline).await?;
        self.tree
            .lane
            .add(&self.reader, &watch.path, kind, now.0.max(seen));
        Ok(Ok(Answer::Number(0)))
    }

    fn has_watch(&self, watch: &WatchOf, removes: bool) -> Result<Answer, Code> {
        let kinds: &[Kind] = match watch.kind {
            1 => &[Kind::Child],
            2 => &[Kind::Data],
            3 => &[Kind::Child, Kind::Data, Kind::Persistent, Kind::Recursive],
            4 => &[Kind::Persistent],
            5 => &[Kind::Recursive],
            _ => return Err(Code::BadArguments),
        };
        let lane = &self.tree.lane;
        match lane.has(&self.reader, &watch.path, kinds, removes) {
            true => Ok(Answer::Empty),
            false => Err(Code::NoWatcher),
        }
    }

    /// Returns the client with the identity from an `auth` request, or `None` if authentication fails.
    async fn identify(&self, auth: &Auth) -> Option<Client> {
        let mut client = self.clone();
        if auth.scheme == IP {
            return Some(client);
        }
        let proof = std::str::from_utf8(auth.proof.as_ref()?).ok()?;
        if auth.scheme != DIGEST {
            return None;
        }
        let id = acl::digested(proof);
        let mut add = |scheme: &str, id: String| {
            let id = ZnodeId {
                scheme: scheme.to_owned(),
                id,
            };
            if !client.ids.contains(&id) {
                client.ids.push(id);
            }
        };
        if !self.tree.options.super_digest.is_empty() && id == self.tree.options.super_digest {
            add(SUPER, String::new());
        }
        add(DIGEST, id);
        // With authentication enabled, the credentials may also identify a Caucus user.
        if self.frontend.is_guarded() {
            let basic = format!("Basic {}", BASE64_STANDARD.encode(proof));
            let mut headers = HeaderMap::new();
            headers.insert(AUTHORIZATION, HeaderValue::try_from(basic).ok()?);
            if let Some(user) = self.tree.frontend.admit(&headers, &self.peer).await {
                client.frontend = user;
            }
        }
        let ids = client.ids.clone();
        let (lane, frontend) = (&self.tree.lane, client.frontend.clone());
        lane.identify(&mut client.reader, &frontend, &ids);
        Some(client)
    }
}
