//! Classifies etcd's errors.

use caucus_etcd_wire::Refusal;
use tonic::{Code, Status};

use crate::SourceError;

/// The errors for a token that predates a change of the accounts. The second one is that of etcd 3.4.
const OLD_TOKEN: [&str; 2] = [
    "etcdserver: revision of auth store is old",
    "auth: revision in header is old",
];
const LEARNER: &str = "etcdserver: rpc not supported for learner";

/// Whether etcd has rejected a request because of a CORRUPT alarm. Such a request was not applied.
pub fn is_fenced(status: &Status) -> bool {
    Refusal::Corrupt.matches(status)
}

/// Whether etcd has rejected a request for its token, before executing it.
pub(super) fn needs_token(status: &Status) -> bool {
    Refusal::InvalidAuthToken.matches(status)
        || Refusal::UserEmpty.matches(status)
        || OLD_TOKEN.contains(&status.message())
}

/// Whether a member has rejected a request that another member may serve, before executing it.
pub(super) fn needs_other_member(status: &Status) -> bool {
    status.code() == Code::Unavailable && Refusal::NoLeader.matches(status)
        || status.message() == LEARNER
}

impl From<Status> for SourceError {
    fn from(status: Status) -> SourceError {
        let message = status.message().to_owned();
        SourceError::Refused(match status.code() {
            _ if Refusal::Compacted.matches(&status) => return SourceError::Compacted,
            _ if Refusal::UserEmpty.matches(&status) => {
                "etcd requires authentication: specify a user with the root role in --from-user".to_owned()
            }
            _ if is_fenced(&status) => {
                "etcd has a CORRUPT alarm, which another follower may have raised: see `etcdctl alarm list`".to_owned()
            }
            _ if Refusal::TooManyRequests.matches(&status) => return SourceError::Unavailable(message),
            Code::Unavailable
            | Code::DeadlineExceeded
            | Code::Cancelled
            | Code::Unauthenticated
            | Code::Internal
            | Code::Unknown => return SourceError::Unavailable(message),
            Code::PermissionDenied => {
                "etcd has denied permission: follow it as a user with the root role".to_owned()
            }
            Code::Unimplemented => format!("the source is not an etcd server: {message}"),
            _ => message,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fence_is_recognized_with_and_without_its_code() {
        assert!(is_fenced(&Refusal::Corrupt.into()));
        assert!(is_fenced(&Refusal::Corrupt.relayed()));
        assert!(!is_fenced(&Status::data_loss("another error")));
    }

    #[test]
    fn only_transient_errors_count_as_unavailable() {
        let of = |refusal: Refusal| SourceError::from(Status::from(refusal));
        assert_eq!(of(Refusal::Compacted), SourceError::Compacted);
        for refusal in [
            Refusal::Timeout,
            Refusal::NoLeader,
            Refusal::TooManyRequests,
        ] {
            assert!(matches!(of(refusal), SourceError::Unavailable(_)));
        }
        for refusal in [Refusal::PermissionDenied, Refusal::UserEmpty] {
            assert!(matches!(of(refusal), SourceError::Refused(why) if why.contains("root role")));
        }
    }
}
