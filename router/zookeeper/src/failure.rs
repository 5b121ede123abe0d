//! Request failures, which are reported either with an error code or by closing the connection.

use std::io;
use std::net::SocketAddr;

use caucus_access::{is_closed_by_client, log_disconnect, log_routine_disconnect};
use caucus_activity::ClientProtocol;
use caucus_api::ZnodeRefusal;
use caucus_api::health::AlarmKind;
use caucus_router::{Error, LeaseError, Outcome, Reason};
use caucus_zookeeper_wire::Code;

/// The reason why a request failed or has an unknown outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ZkFailure {
    /// The client receives this error code.
    Code(Code),
    /// The connection is closed without a response. The client reconnects and determines the request's outcome itself.
    Disconnect(String),
    /// Like `Disconnect`, because the store is unavailable.
    Store(String),
    /// The store is overloaded. A read is repeated until its deadline, and anything else fails as with `Store`.
    Busy(String),
    /// Full disks have refused a write. A client's request gets an error code, and anything else fails as with `Store`.
    NoSpace(String),
    /// A compaction up to this revision has overtaken a read, which starts again.
    Compacted(u64),
    /// The connection ends in normal operation: the client has closed it, or the node is shutting down.
    Ended(&'static str),
}

impl std::fmt::Display for ZkFailure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ZkFailure::Code(code) => write!(f, "error code {code:?}"),
            ZkFailure::Disconnect(why)
            | ZkFailure::Store(why)
            | ZkFailure::Busy(why)
            | ZkFailure::NoSpace(why) => f.write_str(why),
            ZkFailure::Compacted(revision) => {
                write!(f, "history below revision {revision} has been compacted")
            }
            ZkFailure::Ended(why) => f.write_str(why),
        }
    }
}

impl ZkFailure {
    /// Whether the store has failed to serve a valid request.
    pub(super) fn is_server_error(&self) -> bool {
        matches!(
            self,
            ZkFailure::Store(_)
                | ZkFailure::Busy(_)
                | ZkFailure::NoSpace(_)
                | ZkFailure::Compacted(_)
        )
    }

    /// Returns the failure of a client's write. A reconnect frees no space, and an open connection can read and delete.
    pub(super) fn of_client_write(self) -> ZkFailure {
        if matches!(self, ZkFailure::NoSpace(_)) {
            metrics::counter!(super::metrics::SERVER_ERRORS_TOTAL).increment(1);
            return Code::QuotaExceeded.into();
        }
        self
    }

    /// Logs the failure as the reason for closing a connection. `stage` is a prefix of that reason.
    pub(super) fn log_disconnect(&self, from: SocketAddr, stage: &str) {
        let protocol = ClientProtocol::ZooKeeper.name();
        match self {
            ZkFailure::Ended(why) => log_routine_disconnect(protocol, from, why),
            ZkFailure::Code(_)
            | ZkFailure::Disconnect(_)
            | ZkFailure::Store(_)
            | ZkFailure::Busy(_)
            | ZkFailure::NoSpace(_)
            | ZkFailure::Compacted(_) => {
                log_disconnect(protocol, from, &format!("{stage}{self}"));
            }
        }
    }
}

impl From<io::Error> for ZkFailure {
    fn from(error: io::Error) -> ZkFailure {
        match is_closed_by_client(&error) {
            true => ZkFailure::Ended("the client has closed the connection"),
            false => ZkFailure::Disconnect(error.to_string()),
        }
    }
}

impl From<Code> for ZkFailure {
    fn from(code: Code) -> ZkFailure {
        ZkFailure::Code(code)
    }
}

impl From<Error> for ZkFailure {
    fn from(error: Error) -> ZkFailure {
        match &error.reason {
            Reason::Denied(_) => ZkFailure::Code(Code::NoAuth),
            Reason::Limited(_) => ZkFailure::Code(Code::QuotaExceeded),
            Reason::NoSpace(_) if error.outcome == Outcome::NotApplied => {
                ZkFailure::NoSpace(error.to_string())
            }
            Reason::Busy(_) => ZkFailure::Busy(error.to_string()),
            Reason::Compacted { revision } => ZkFailure::Compacted(*revision),
            Reason::Alarm(AlarmKind::NoSpace) => ZkFailure::Code(Code::QuotaExceeded),
            Reason::Alarm(AlarmKind::Corrupt) => ZkFailure::Code(Code::NotReadOnly),
            Reason::Following(_) if error.outcome == Outcome::NotApplied => {
                ZkFailure::Code(Code::NotReadOnly)
            }
            Reason::Following(why) => ZkFailure::Disconnect(why.clone()),
            // Every error code tells a client that its write was not applied.
            Reason::ResultsForgotten { .. } => ZkFailure::Disconnect(error.to_string()),
            Reason::Invalid(_) if error.outcome != Outcome::Unknown => {
                ZkFailure::Code(Code::BadArguments)
            }
            _ => ZkFailure::Store(error.to_string()),
        }
    }
}

impl From<LeaseError> for ZkFailure {
    fn from(error: LeaseError) -> ZkFailure {
        match error {
            LeaseError::Store(error) => error.into(),
            LeaseError::NotFound | LeaseError::Exists => ZkFailure::Code(Code::SessionExpired),
        }
    }
}

/// Converts a group's rejection to a ZooKeeper error.
pub(super) fn refused(refusal: ZnodeRefusal) -> ZkFailure {
    ZkFailure::Code(match refusal {
        ZnodeRefusal::None => Code::Ok,
        ZnodeRefusal::Expired => Code::SessionExpired,
        // The client has moved to another connection and will not read the response.
        ZnodeRefusal::Moved => {
            return ZkFailure::Disconnect("the session moved to another connection".to_owned());
        }
        ZnodeRefusal::NoNode => Code::NoNode,
        ZnodeRefusal::NoRight => Code::NoAuth,
        ZnodeRefusal::BadVersion => Code::BadVersion,
        ZnodeRefusal::NoChildrenHere => Code::NoChildrenForEphemerals,
        ZnodeRefusal::Exists => Code::NodeExists,
        ZnodeRefusal::NotEmpty => Code::NotEmpty,
        ZnodeRefusal::Occupied | ZnodeRefusal::Invalid => Code::BadArguments,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_disconnects_only_after_an_unknown_outcome() {
        let failure = |outcome| {
            let reason = Reason::NoSpace(caucus_api::FullNodes(vec![1]));
            ZkFailure::from(Error { reason, outcome }).of_client_write()
        };
        assert_eq!(
            failure(Outcome::NotApplied),
            ZkFailure::Code(Code::QuotaExceeded)
        );
        assert!(failure(Outcome::Unknown).is_server_error());
    }

    #[test]
    fn an_invalid_retry_with_an_unknown_outcome_gets_no_error_code() {
        let failure = |outcome| {
            let reason = Reason::Invalid("the key".to_owned());
            ZkFailure::from(Error { reason, outcome })
        };
        assert_eq!(
            failure(Outcome::NotApplied),
            ZkFailure::Code(Code::BadArguments)
        );
        assert!(matches!(failure(Outcome::Unknown), ZkFailure::Store(_)));
    }
}
