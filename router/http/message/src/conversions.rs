//! The problem that reports each error of a recipe, a lease or a backup.

use caucus_access::{ContentsError, RestoreError};
use caucus_recipes::queue::AttemptFailure;
use caucus_recipes::{barriers, config, counters, elections, locks, members, services, topics};
use caucus_router::LeaseError;

use crate::problem::{Code, Problem, invalid};

impl From<barriers::Error> for Problem {
    fn from(error: barriers::Error) -> Problem {
        use caucus_recipes::barriers::Error;
        let code = match error {
            Error::Store(error) => return error.into(),
            Error::Late(_) => Code::NotAcquired,
            // The departure is applied, so the outcome must not be `not_applied`.
            Error::LeftEarly => {
                return Problem::new(Code::NotAcquired, error.to_string()).possibly_applied();
            }
            Error::Lost => Code::SessionExpired,
            Error::Begun => Code::Begun,
            Error::NotIn => Code::NotHeld,
        };
        Problem::new(code, error.to_string()).of_write()
    }
}

impl From<config::Error> for Problem {
    fn from(error: config::Error) -> Problem {
        use caucus_recipes::config::Error;
        use caucus_recipes::config::schema::ValidationError::{
            InvalidSchema, SchemaViolation, ValidationLimit,
        };
        let code = match error {
            Error::Store(error) => return error.into(),
            Error::NotFound(_) => Code::KeyNotFound,
            Error::VersionGone { .. } => Code::VersionGone,
            Error::NoVersion { .. } => Code::NoVersion,
            Error::OtherVersion { .. } => Code::OtherVersion,
            Error::Contended => Code::Conflict,
            Error::TooLarge { .. } => Code::InvalidRequest,
            Error::TooSlow => Code::Deadline,
            Error::NoSchema(_) => Code::SchemaNotFound,
            Error::OtherSchemaRevision(found) => return Problem::condition_failed(found),
            Error::Validation(InvalidSchema { .. }) | Error::ValidatorFailed => Code::InvalidSchema,
            Error::Validation(SchemaViolation(ref found))
            | Error::IncompatibleSchema(ref found) => {
                return Problem::schema_violation(error.to_string(), &found.0);
            }
            Error::Validation(ValidationLimit { .. }) => Code::ValidationLimit,
            Error::ValidatorBusy => Code::Busy,
        };
        Problem::new(code, error.to_string())
    }
}

impl From<counters::Error> for Problem {
    fn from(error: counters::Error) -> Problem {
        use caucus_recipes::counters::Error;
        match error {
            Error::Store(error) => error.into(),
            Error::ConditionFailed(found) => Problem::condition_failed(found).of_write(),
            Error::Overflow | Error::NotANumber => {
                Problem::new(Code::Impossible, error.to_string()).of_write()
            }
        }
    }
}

impl From<elections::Error> for Problem {
    fn from(error: elections::Error) -> Problem {
        use caucus_recipes::elections::Error;
        let code = match error {
            Error::Store(error) | Error::AttemptFailure(AttemptFailure::Store(error)) => {
                return error.into();
            }
            Error::AttemptFailure(AttemptFailure::LeaseNotFound) => Code::LeaseNotFound,
            Error::AttemptFailure(AttemptFailure::Lost) => Code::SessionExpired,
            Error::AttemptFailure(AttemptFailure::Late { .. }) => Code::NotAcquired,
            Error::NotLeader => Code::NotLeading,
            Error::NoLeader => Code::NoLeader,
        };
        Problem::new(code, error.to_string()).of_write()
    }
}

impl From<locks::Error> for Problem {
    fn from(error: locks::Error) -> Problem {
        use caucus_recipes::locks::Error;
        let code = match error {
            Error::Store(error) => return error.into(),
            Error::NotAcquired { .. } => Code::NotAcquired,
            Error::Lost => Code::SessionExpired,
            Error::LeaseNotFound => Code::LeaseNotFound,
            Error::OtherKind { .. } => Code::OtherKind,
            Error::NotHeld => Code::NotHeld,
        };
        Problem::new(code, error.to_string()).of_write()
    }
}

impl From<members::Error> for Problem {
    fn from(error: members::Error) -> Problem {
        use caucus_recipes::members::Error;
        let code = match error {
            Error::Store(error) => return error.into(),
            Error::LeaseNotFound => Code::LeaseNotFound,
            Error::Exists => Code::Exists,
            Error::NotFound => Code::MemberNotFound,
        };
        Problem::new(code, error.to_string()).of_write()
    }
}

impl From<services::Error> for Problem {
    fn from(error: services::Error) -> Problem {
        use caucus_recipes::services::Error;
        let code = match error {
            Error::Store(error) => return error.into(),
            Error::NotFound => Code::InstanceNotFound,
            Error::Superseded(_) => Code::ConditionFailed,
            Error::Contended => Code::Busy,
        };
        Problem::new(code, error.to_string()).of_write()
    }
}

impl From<topics::Error> for Problem {
    fn from(error: topics::Error) -> Problem {
        use caucus_recipes::topics::Error;
        let code = match error {
            Error::Store(error) => return error.into(),
            Error::Gone { .. } | Error::Recreated(_) => Code::OffsetGone,
            Error::Beyond { .. } => Code::BeyondEnd,
            Error::Behind { .. } => Code::Acknowledged,
            Error::NoConsumer => Code::NoConsumer,
            Error::Exists => Code::Exists,
            Error::Kind(why) => return invalid(why),
            Error::Full => Code::Busy,
            Error::Contended => Code::Conflict,
        };
        Problem::new(code, error.to_string())
    }
}

impl From<caucus_recipes::undo::Error> for Problem {
    fn from(error: caucus_recipes::undo::Error) -> Problem {
        use caucus_recipes::undo::Error;
        let code = match error {
            Error::Store(error) => return error.into(),
            Error::TargetAboveBase => Code::InvalidRequest,
            Error::Restored(_) | Error::Compacted { .. } => Code::Compacted,
        };
        Problem::new(code, error.to_string())
    }
}

impl From<LeaseError> for Problem {
    fn from(error: LeaseError) -> Problem {
        match error {
            LeaseError::Store(error) => error.into(),
            LeaseError::NotFound => Problem::new(Code::LeaseNotFound, error.to_string()),
            LeaseError::Exists => Problem::new(Code::LeaseExists, error.to_string()),
        }
    }
}

impl From<ContentsError> for Problem {
    fn from(error: ContentsError) -> Problem {
        match error {
            ContentsError::Compacted(why) => Problem::new(Code::Compacted, why),
            ContentsError::HistoryReplaced => Problem::new(Code::Compacted, error.to_string()),
            ContentsError::RestoreUnfinished => Problem::new(Code::InProgress, error.to_string()),
            ContentsError::Silent => Problem::new(Code::Unavailable, error.to_string()),
            ContentsError::Store(error) => error.into(),
            ContentsError::Lease(error) => error.into(),
        }
    }
}

impl From<RestoreError> for Problem {
    fn from(error: RestoreError) -> Problem {
        match error {
            RestoreError::Invalid(why) => invalid(why),
            RestoreError::KeyLength(bytes) => crate::key::bad_length(bytes),
            RestoreError::TooLarge(why) => Problem::new(Code::ValueTooLarge, why),
            RestoreError::Occupied(why) => Problem::new(Code::Exists, why),
            RestoreError::Forbidden(why) => Problem::new(Code::PermissionDenied, why),
            RestoreError::Impossible(why) => Problem::new(Code::Impossible, why),
            RestoreError::Unavailable(why) => Problem::new(Code::Unavailable, why),
            RestoreError::Lease(error) => error.into(),
            RestoreError::Store(error) => error.into(),
        }
    }
}
