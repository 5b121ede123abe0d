//! Write operations. Each request is an atomic unit with its own zxid, and a batch of requests shares one log entry.

use bytes::Bytes;
use caucus_access::Upkeep;
use caucus_api::shard::{ZnodeDone, ZnodeStep, Znodes, ZnodesDone};
use caucus_api::{ZnodeKind, ZnodeRefusal, ZnodeStepKind, znode};
use caucus_zookeeper_wire::{Code, Create, MultiStepResult, Request, ZkResponse, operation, path};
use tokio::time::Instant;

use super::acl;
use super::built_in;
use super::client::{Client, PendingZkReply, ZkBatchResult, refused_on_error};
use super::failure::{ZkFailure, refused};
use super::pipeline::PipelinedRequest;
use super::stat::stat;
use super::tree::write;

/// The maximum size of the identities to which the `auth` entries of a batch's ACLs expand.
const ACL_BYTES_MAX: usize = 16 << 20;

/// The create modes of the protocol.
mod flags {
    pub(super) const EPHEMERAL: i32 = 1;
    pub(super) const EPHEMERAL_SEQUENTIAL: i32 = 3;
    pub(super) const SEQUENTIAL: i32 = 2;
    pub(super) const CONTAINER: i32 = 4;
    pub(super) const TTL: i32 = 5;
    pub(super) const TTL_SEQUENTIAL: i32 = 6;
}

/// A step, or the error code of an invalid one. The group receives an empty step in its place, and rejects it.
type ValidatedZnodeStep = Result<ZnodeStep, Code>;

impl Client {
    /// Counts each write against the rate limit, and executes the admitted ones.
    pub(super) async fn write_all(
        &self,
        requests: &[PipelinedRequest],
        deadline: Instant,
    ) -> Result<ZkBatchResult, ZkFailure> {
        let (mut all, mut rest) = (ZkBatchResult::default(), requests);
        while !rest.is_empty() {
            let count = rest
                .iter()
                .take_while(|it| self.charge_write(&it.request))
                .count();
            if count > 0 {
                let ran = self.write_admitted(&rest[..count], deadline).await?;
                if count == requests.len() {
                    return Ok(ran);
                }
                all.replies.extend(ran.replies);
            }
            let refusal = rest
                .get(count)
                .map(|it| PendingZkReply::new(it, Err(Code::QuotaExceeded)));
            all.replies.extend(refusal);
            rest = rest.get(count + 1..).unwrap_or_default();
        }
        Ok(all)
    }

    /// Returns whether the rate limit admits a write. A deletion may release a lock.
    fn charge_write(&self, request: &Request) -> bool {
        let upkeep = matches!(request, Request::Delete(_)).then_some(Upkeep::Release);
        self.accessor.charge_request(upkeep, true).is_ok()
    }

    /// Executes writes in one log entry. If the batch is rejected as a whole, retries each write separately.
    async fn write_admitted(
        &self,
        requests: &[PipelinedRequest],
        deadline: Instant,
    ) -> Result<ZkBatchResult, ZkFailure> {
        match (self.write_together(requests, deadline).await, requests) {
            (ran, [only]) => return refused_on_error(only, ran),
            (Err(ZkFailure::Code(_)), _) => {}
            (ran, _) => return ran,
        }
        let mut all = ZkBatchResult::default();
        for one in requests.chunks(1) {
            let ran = self.write_together(one, deadline).await;
            all.replies.extend(refused_on_error(&one[0], ran)?.replies);
        }
        Ok(all)
    }

    async fn write_together(
        &self,
        requests: &[PipelinedRequest],
        deadline: Instant,
    ) -> Result<ZkBatchResult, ZkFailure> {
        let identities: usize = self
            .ids
            .iter()
            .map(|id| size_of_val(id) + id.id.len())
            .sum();
        let expansions: usize = requests.iter().map(|it| auth_entries(&it.request)).sum();
        if expansions * identities > ACL_BYTES_MAX {
            return Err(Code::InvalidAcl.into());
        }
        let units: Vec<Result<Vec<ValidatedZnodeStep>, Code>> = requests
            .iter()
            .map(|requests| self.unit(&requests.request))
            .collect();
        let mut done = self.send_units(&units, deadline).await?;
        if lacks_tree(&units, &done) {
            built_in::recreate(&self.tree, deadline).await?;
            done = self.send_units(&units, deadline).await?;
        }
        let mut done = done.into_iter();
        let mut replies = Vec::with_capacity(requests.len());
        for (requests, unit) in requests.iter().zip(&units) {
            let (shown, response) = match unit.as_ref().map(|steps| (steps, done.next())) {
                // A rejection reflects the state at its revision too.
                Ok((steps, Some((revision, done)))) => {
                    (revision, respond(&requests.request, steps, done)?)
                }
                Ok((_, None)) => (0, Err(Code::SystemError)),
                Err(code) => (0, Err(*code)),
            };
            let reply = PendingZkReply::new(requests, response);
            replies.push(PendingZkReply { shown, ..reply });
        }
        Ok(replies.into_iter().collect())
    }

    /// Executes the valid units, and returns the revision and the result of each.
    async fn send_units(
        &self,
        units: &[Result<Vec<ValidatedZnodeStep>, Code>],
        deadline: Instant,
    ) -> Result<Vec<(u64, ZnodesDone)>, ZkFailure> {
        let or_empty = |step: &ValidatedZnodeStep| step.clone().unwrap_or_default();
        let sent = units.iter().flatten().map(|steps| Znodes {
            root: self.tree.root.clone(),
            session: self.session.id,
            attach: self.session.attach,
            now_ms: self.tree.now_ms(),
            ids: self.ids.clone(),
            is_super: self.is_super(),
            steps: steps.iter().map(or_empty).collect(),
            ..Znodes::default()
        });
        let done = write(&self.accessor, sent.collect(), deadline).await;
        done.map_err(ZkFailure::of_client_write)
    }

    /// Converts a request to steps. An error fails the whole request.
    fn unit(&self, request: &Request) -> Result<Vec<ValidatedZnodeStep>, Code> {
        let Request::Multi(steps) = request else {
            return Ok(vec![self.step(request)]);
        };
        // ZooKeeper fails to deserialize any other step.
        let is_known = |step: &Request| match step {
            Request::Create(create)
            | Request::Create2(create)
            | Request::CreateContainer(create) => is_kind(create.flags),
            Request::CreateTtl(create) => is_kind(create.create.flags),
            Request::Delete(_) | Request::SetData(_) | Request::Check(_) => true,
            _ => false,
        };
        match steps.iter().all(is_known) {
            true => Ok(steps.iter().map(|step| self.step(step)).collect()),
            false => Err(Code::MarshallingError),
        }
    }

    /// Validates a request and converts it to a step.
    fn step(&self, request: &Request) -> ValidatedZnodeStep {
        match request {
            Request::Create(body) | Request::Create2(body) | Request::CreateContainer(body) => {
                self.create(body, 0)
            }
            Request::CreateTtl(body) => self.create(&body.create, body.ttl_ms),
            Request::Delete(body) => {
                let path = &body.path;
                if !path.starts_with('/')
                    || path.contains('\0')
                    || built_in::contains(path.as_bytes())
                {
                    return Err(Code::BadArguments);
                }
                Ok(step(ZnodeStepKind::Delete, path, body.version))
            }
            Request::Check(body) => {
                self.is_path(&body.path)?;
                Ok(step(ZnodeStepKind::Check, &body.path, body.version))
            }
            Request::SetData(body) => {
                self.is_path(&body.path)?;
                Ok(ZnodeStep {
                    data: body.data.clone().unwrap_or_default(),
                    is_null: body.data.is_none(),
                    ..step(ZnodeStepKind::Set, &body.path, body.version)
                })
            }
            Request::SetAcl(body) => {
                self.is_path(&body.path)?;
                Ok(ZnodeStep {
                    acl: acl::stored(&body.acl, &self.ids)?,
                    ..step(ZnodeStepKind::SetAcl, &body.path, body.version)
                })
            }
            _ => Err(Code::BadArguments),
        }
    }

    fn is_path(&self, path: &str) -> Result<(), Code> {
        match path::is_valid(path, false) && path.len() <= znode::path_bytes_max(&self.tree.root) {
            true => Ok(()),
            false => Err(Code::BadArguments),
        }
    }

    fn create(&self, create_request: &Create, ttl_ms: i64) -> Result<ZnodeStep, Code> {
        let node = match create_request.flags {
            0..=flags::EPHEMERAL_SEQUENTIAL => ZnodeKind::Plain,
            flags::CONTAINER => ZnodeKind::Container,
            flags::TTL | flags::TTL_SEQUENTIAL => ZnodeKind::Ttl,
            _ => return Err(Code::BadArguments),
        };
        let is_sequential = matches!(
            create_request.flags,
            flags::SEQUENTIAL | flags::EPHEMERAL_SEQUENTIAL | flags::TTL_SEQUENTIAL
        );
        let path = &create_request.path;
        let is_sound = path.starts_with('/')
            && !path.contains('\0')
            && path.len() <= znode::new_path_bytes_max(&self.tree.root);
        if !is_sound || (node == ZnodeKind::Ttl) != (ttl_ms > 0) {
            return Err(Code::BadArguments);
        }
        Ok(ZnodeStep {
            data: create_request.data.clone().unwrap_or_default(),
            is_null: create_request.data.is_none(),
            acl: acl::stored(&create_request.acl, &self.ids)?,
            node: node as i32,
            is_ephemeral: matches!(
                create_request.flags,
                flags::EPHEMERAL | flags::EPHEMERAL_SEQUENTIAL
            ),
            is_sequential,
            ttl_ms: ttl_ms.cast_unsigned(),
            is_misnamed: !path::is_valid(path, is_sequential),
            ..step(ZnodeStepKind::Create, path, -1)
        })
    }
}

/// Whether a unit has missed a built-in znode, and no unit has applied a step, so that all can be sent again.
fn lacks_tree(units: &[Result<Vec<ValidatedZnodeStep>, Code>], done: &[(u64, ZnodesDone)]) -> bool {
    let mut results = units.iter().flatten().zip(done);
    done.iter().all(|(_, done)| done.done.is_empty())
        && results.any(|(steps, (_, done))| {
            let step = steps.get(done.refused as usize);
            done.refusal() == ZnodeRefusal::NoNode
                && matches!(step, Some(Ok(step)) if built_in::is_needed_by(step))
        })
}

/// Returns the number of ACL entries of a request that expand to the client's identities.
fn auth_entries(request: &Request) -> usize {
    let acl = match request {
        Request::Create(body) | Request::Create2(body) | Request::CreateContainer(body) => {
            &body.acl
        }
        Request::CreateTtl(body) => &body.create.acl,
        Request::SetAcl(body) => &body.acl,
        Request::Multi(steps) => return steps.iter().map(auth_entries).sum(),
        _ => return 0,
    };
    acl.iter().filter(|entry| entry.scheme == "auth").count()
}

fn is_kind(flags: i32) -> bool {
    (0..=flags::TTL_SEQUENTIAL).contains(&flags)
}

fn step(kind: ZnodeStepKind, path: &str, version: i32) -> ZnodeStep {
    ZnodeStep {
        kind: kind as i32,
        path: Bytes::copy_from_slice(path.as_bytes()),
        version,
        ..ZnodeStep::default()
    }
}

/// Builds the response to a write request.
fn respond(
    request: &Request,
    steps: &[ValidatedZnodeStep],
    done: ZnodesDone,
) -> Result<Result<ZkResponse, Code>, ZkFailure> {
    let code = match done.refusal() {
        ZnodeRefusal::None => Code::Ok,
        ZnodeRefusal::Invalid => match steps.get(done.refused as usize) {
            Some(Err(code)) => *code,
            Some(Ok(_)) | None => Code::BadArguments,
        },
        refusal => match refused(refusal) {
            ZkFailure::Code(code) => code,
            cut => return Err(cut),
        },
    };
    let Request::Multi(body) = request else {
        let done = done.done.into_iter().next();
        return Ok(match code {
            Code::Ok => Ok(response_of_step(request, done.unwrap_or_default())),
            code => Err(code),
        });
    };
    if code == Code::SessionExpired {
        return Ok(Err(code));
    }
    // A failed step does not fail the `multi` request itself.
    let responses = body.iter().enumerate().map(|(at, step)| {
        if code != Code::Ok {
            return MultiStepResult::Refused(match at.cmp(&(done.refused as usize)) {
                std::cmp::Ordering::Less => Code::Ok,
                std::cmp::Ordering::Equal => code,
                std::cmp::Ordering::Greater => Code::RuntimeInconsistency,
            });
        }
        let did = done.done.get(at).cloned().unwrap_or_default();
        let kind = match step.kind() {
            operation::CREATE_CONTAINER | operation::CREATE_TTL => operation::CREATE2,
            kind => kind,
        };
        MultiStepResult::Applied(kind, response_of_step(step, did))
    });
    Ok(Ok(ZkResponse::Multi(responses.collect())))
}

fn response_of_step(request: &Request, done: ZnodeDone) -> ZkResponse {
    let path = || String::from_utf8_lossy(&done.path).into_owned();
    if let Request::Create(_) = request {
        return ZkResponse::Path(path());
    }
    let record = done.record.as_ref();
    let directory = done.directory.as_ref();
    let directory = directory.and_then(|record| record.directory.as_deref());
    let Some((record, znode)) = record.and_then(|record| Some((record, record.znode.as_deref()?)))
    else {
        return ZkResponse::Empty;
    };
    let mut stat = stat(record, znode, directory);
    stat.data_length = i32::try_from(done.value_bytes).unwrap_or(i32::MAX);
    match request {
        Request::Create2(_) | Request::CreateContainer(_) | Request::CreateTtl(_) => {
            ZkResponse::Created(path(), stat)
        }
        _ => ZkResponse::Stat(stat),
    }
}
