//! Why something isn't done: with a word that clients know, or by the end of the connection.

use caucus_api::ZnodeRefusal;
use caucus_router::{Error, LeaseError, Reason};
use caucus_zookeeper::Code;

/// A reason to do nothing, or not to know.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Failure {
    /// The client is told.
    Told(Code),
    /// The connection ends without an answer. The client comes back, and finds out what became of what it had asked for.
    Cut(String),
}

impl From<Code> for Failure {
    fn from(code: Code) -> Failure {
        Failure::Told(code)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        match &error.reason {
            Reason::Denied(_) => Failure::Told(Code::NoAuth),
            Reason::Limited(_) => Failure::Told(Code::QuotaExceeded),
            Reason::Invalid(_) => Failure::Told(Code::BadArguments),
            _ => {
                metrics::counter!(super::metrics::SERVER_ERRORS_TOTAL).increment(1);
                Failure::Cut(error.to_string())
            }
        }
    }
}

impl From<LeaseError> for Failure {
    fn from(error: LeaseError) -> Failure {
        match error {
            LeaseError::Store(error) => error.into(),
            LeaseError::NotFound | LeaseError::Exists => Failure::Told(Code::SessionExpired),
        }
    }
}

/// The word for what a group has refused.
pub(super) fn refused(refusal: ZnodeRefusal) -> Failure {
    Failure::Told(match refusal {
        ZnodeRefusal::None => Code::Ok,
        ZnodeRefusal::Expired => Code::SessionExpired,
        // Nobody reads the answer any more: the client has another connection.
        ZnodeRefusal::Moved => {
            return Failure::Cut("the session has another connection".to_owned());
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
