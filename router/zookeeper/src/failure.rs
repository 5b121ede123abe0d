//! Request failures, which are reported either with an error code or by closing the connection.

use caucus_api::ZnodeRefusal;
use caucus_router::{Error, LeaseError, Reason};
use caucus_zookeeper::Code;

/// The reason why a request failed or has an unknown outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Failure {
    /// The client receives this error code.
    Told(Code),
    /// The connection is closed without a response. The client reconnects and determines the request's outcome itself.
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

/// Converts a group's rejection to a ZooKeeper error.
pub(super) fn refused(refusal: ZnodeRefusal) -> Failure {
    Failure::Told(match refusal {
        ZnodeRefusal::None => Code::Ok,
        ZnodeRefusal::Expired => Code::SessionExpired,
        // The client has moved to another connection and will not read the response.
        ZnodeRefusal::Moved => {
            return Failure::Cut("the session moved to another connection".to_owned());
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
