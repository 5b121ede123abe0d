//! Client-facing errors: RFC 9457 problems with a code, a retryable flag and the write's outcome.

use std::borrow::Cow;
use std::fmt;

use caucus_recipes::config::schema::FieldViolation;
use caucus_router::{Denial, Error, Outcome, Reason};
use http::header::{ALLOW, CONNECTION, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderValue, StatusCode};

use super::json::{self, ObjectWriter};
use super::reply::{self, FullResponse};

macro_rules! codes {
    ($($(#[$doc:meta])* $code:ident $name:literal $status:ident $retryable:literal $title:literal,)*) => {
        /// A stable, machine-readable error code.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Code {
            $(#[doc = $title] #[doc = ""] $(#[$doc])* $code,)*
        }

        impl Code {
            /// All codes.
            pub const ALL: &[Code] = &[$(Code::$code,)*];

            /// Returns the code as it appears in responses.
            pub fn name(self) -> &'static str {
                match self { $(Code::$code => $name,)* }
            }

            /// Returns the HTTP status.
            pub fn status(self) -> StatusCode {
                match self { $(Code::$code => StatusCode::$status,)* }
            }

            /// Whether the same request may succeed later.
            pub fn is_retryable(self) -> bool {
                match self { $(Code::$code => $retryable,)* }
            }

            /// Returns the title, which is the same for every problem with this code.
            pub fn title(self) -> &'static str {
                match self { $(Code::$code => $title,)* }
            }
        }
    };
}

codes! {
    KeyEmpty "key_empty" BAD_REQUEST false "the key is empty",
    /// The key exceeds `KEY_BYTES_MAX`.
    KeyTooLong "key_too_long" BAD_REQUEST false "the key is too long",
    /// A `%` is not followed by two hexadecimal digits.
    BadPercentEncoding "bad_percent_encoding" BAD_REQUEST false "the percent-encoding is malformed",
    BadUtf8Key "bad_utf8_key" BAD_REQUEST false "the key in the path is not UTF-8",
    UnknownQueryParameter "unknown_query_parameter" BAD_REQUEST false "unknown query parameter",
    /// A parameter or header has an invalid value.
    BadQueryValue "bad_query_value" BAD_REQUEST false "a parameter has an invalid value",
    InvalidCursor "invalid_cursor" BAD_REQUEST false "the cursor is not valid for this listing",
    /// The body is not valid JSON, or does not match the schema.
    MalformedJson "malformed_json" BAD_REQUEST false "the JSON is malformed",
    MalformedIfMatch "malformed_if_match" BAD_REQUEST false "the condition is malformed",
    BodyIncomplete "body_incomplete" BAD_REQUEST false "the request body is incomplete",
    /// The name of a recipe object, user or role is invalid.
    BadName "bad_name" BAD_REQUEST false "the name is invalid",
    FutureRevision "future_revision" BAD_REQUEST false "the revision has not been granted yet",
    /// The client reads a watch too slowly.
    Lagging "lagging" SERVICE_UNAVAILABLE true "the watch fell behind",
    Compacted "compacted" GONE false "the revision is compacted",
    /// The node has not run long enough to map an age to a revision.
    AgeUnknown "age_unknown" CONFLICT true "no revision is known to be that old",
    IdempotencyKeyReused "idempotency_key_reused" UNPROCESSABLE_ENTITY false "the idempotency key was used for a different request",
    Conflict "conflict" CONFLICT true "the request conflicts with an older transaction",
    InvalidRequest "invalid_request" BAD_REQUEST false "the request is invalid",
    /// An operation of a transaction cannot be applied, such as an increment of text.
    Impossible "impossible" CONFLICT false "an operation of the transaction cannot be executed",
    /// The batch exceeds `BATCH_OPERATIONS_MAX`.
    TooManyOperations "too_many_operations" BAD_REQUEST false "too many operations in one batch",
    NotFound "not_found" NOT_FOUND false "there is no such route",
    KeyNotFound "key_not_found" NOT_FOUND false "there is no such key",
    /// The lease does not exist or has expired.
    LeaseNotFound "lease_not_found" NOT_FOUND false "there is no such lease",
    LeaseExists "lease_exists" CONFLICT false "the lease already exists",
    /// Other clients held the lock or the leadership, or the barrier stayed closed.
    NotAcquired "not_acquired" CONFLICT true "the wait timed out",
    SessionExpired "session_expired" CONFLICT false "the lease has expired or was revoked",
    OtherKind "other_kind" CONFLICT false "the lock is in use as a different kind",
    NotLeading "not_leading" CONFLICT false "the candidate is not the leader",
    /// The election has no candidates.
    NoLeader "no_leader" NOT_FOUND true "the election has no leader",
    Begun "begun" CONFLICT true "the other parties have already started",
    Exists "exists" CONFLICT false "the resource already exists",
    NodeNotFound "node_not_found" NOT_FOUND false "there is no such node",
    GroupNotFound "group_not_found" NOT_FOUND false "there is no such group",
    VnodeNotFound "vnode_not_found" NOT_FOUND false "there is no such vnode",
    /// The target node has no suitable replica.
    BadTarget "bad_target" CONFLICT false "the node is not a valid target",
    ReplicaExists "replica_exists" CONFLICT false "the node already has a replica of the group",
    /// No other node could take the replicas.
    TooFewNodes "too_few_nodes" CONFLICT false "there are too few nodes",
    /// The node still has replicas.
    NodeInUse "node_in_use" CONFLICT false "the node still has replicas",
    /// The node is not dead.
    NodeAlive "node_alive" CONFLICT false "the node may still be running",
    MixedVersions "mixed_versions" CONFLICT false "some nodes run a release that does not support this operation",
    /// No other group could take the vnodes.
    LastGroup "last_group" CONFLICT false "the group is the last one with vnodes",
    InProgress "in_progress" CONFLICT true "the same or a conflicting operation is in progress",
    StalePlan "stale_plan" PRECONDITION_FAILED false "the cluster has changed since the plan was made",
    /// The group has a quorum, or no replica from which it can continue.
    NotRecoverable "not_recoverable" CONFLICT false "the group cannot be recovered or needs no recovery",
    PrefixNotEmpty "prefix_not_empty" CONFLICT false "the rule would move existing keys",
    Paused "paused" CONFLICT false "an operator has paused rebalancing",
    ReplicaBehind "replica_behind" SERVICE_UNAVAILABLE true "the replica is lagging",
    MemberNotFound "member_not_found" NOT_FOUND false "there is no such member",
    InstanceNotFound "instance_not_found" NOT_FOUND false "there is no such instance",
    VersionGone "version_gone" GONE false "the version is no longer retained",
    NoVersion "no_version" NOT_FOUND false "the version does not exist yet",
    OtherVersion "other_version" PRECONDITION_FAILED false "the current version is not the expected one",
    SchemaNotFound "schema_not_found" NOT_FOUND false "there is no such schema",
    InvalidSchema "invalid_schema" BAD_REQUEST false "the schema is invalid",
    SchemaViolation "schema_violation" UNPROCESSABLE_ENTITY false "a value violates its schema",
    /// The validation of a configuration value is too expensive.
    ValidationLimit "validation_limit" UNPROCESSABLE_ENTITY false "the validation exceeded a limit",
    OffsetGone "offset_gone" GONE false "the offset is no longer retained",
    BeyondEnd "beyond_end" BAD_REQUEST false "the offset is beyond the end",
    Acknowledged "acknowledged" CONFLICT false "the offset is already acknowledged",
    NoConsumer "no_consumer" NOT_FOUND false "there is no such consumer",
    /// No lock holder or barrier party has this key and token.
    NotHeld "not_held" CONFLICT false "the lock or barrier entry is not held",
    /// Authentication is enabled, and the credentials are missing or invalid.
    NotSignedIn "not_signed_in" UNAUTHORIZED false "authentication is required",
    PermissionDenied "permission_denied" FORBIDDEN false "permission denied",
    NotGuarded "not_guarded" CONFLICT false "authentication is not enabled",
    /// The change would leave no user who can manage users and roles.
    RootNeeded "root_needed" CONFLICT false "the `root` user and role are required",
    LimitReached "limit_reached" TOO_MANY_REQUESTS true "a limit or quota was reached",
    UserNotFound "user_not_found" NOT_FOUND false "there is no such user",
    RoleNotFound "role_not_found" NOT_FOUND false "there is no such role",
    /// A browser sent a write from an origin that is not allowed.
    OtherSite "other_site" FORBIDDEN false "the cross-site request is not allowed",
    MethodNotAllowed "method_not_allowed" METHOD_NOT_ALLOWED false "method not allowed",
    BodyTimeout "body_timeout" REQUEST_TIMEOUT true "the body did not arrive in time",
    Expired "expired" CONFLICT false "the request is too old to be deduplicated",
    ResultsForgotten "results_forgotten" CONFLICT false "the write committed if its conditions held, but its results are no longer available",
    ConditionFailed "condition_failed" PRECONDITION_FAILED false "the condition failed",
    /// The value exceeds `VALUE_BYTES_MAX`.
    ValueTooLarge "value_too_large" PAYLOAD_TOO_LARGE false "the value is too large",
    /// The body exceeds `REQUEST_BYTES_MAX`.
    BodyTooLarge "body_too_large" PAYLOAD_TOO_LARGE false "the request body is too large",
    BadContentType "bad_content_type" UNSUPPORTED_MEDIA_TYPE false "the content type is invalid or does not match the value",
    /// A data group or the placement group has no quorum, no leader or no reachable node.
    Unavailable "unavailable" SERVICE_UNAVAILABLE true "a required group or node is unavailable",
    /// Another store assigns the revisions, and the detail names it.
    Following "following" SERVICE_UNAVAILABLE false "the cluster follows another store",
    Busy "busy" SERVICE_UNAVAILABLE true "too many requests are waiting",
    /// The deadline passed while the request was in flight.
    Deadline "deadline" GATEWAY_TIMEOUT true "deadline exceeded",
    NoSpace "no_space" INSUFFICIENT_STORAGE false "no space left on a node's disk",
    AlarmActive "alarm_active" INSUFFICIENT_STORAGE false "an active alarm rejects this write",
}

impl Code {
    /// Whether the code reports an invalid path, query or body. A fetch can report `BeyondEnd` after its write.
    pub fn is_validation_error(self) -> bool {
        matches!(self.status().as_u16(), 400 | 408 | 413 | 415) && self != Code::BeyondEnd
    }
}

/// The error of a rejected or failed request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The error code.
    pub code: Code,
    detail: Cow<'static, str>,
    /// Whether the request may have taken effect.
    pub outcome: Option<Outcome>,
    /// For a failed condition, the key's current revision, or 0 if the key does not exist.
    found: Option<u64>,
    violations: Box<[FieldViolation]>,
    allow: Option<&'static str>,
    /// Whether the connection must be closed because part of the request body is unread.
    pub closes: bool,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.detail)
    }
}

impl Problem {
    /// Creates a problem with a human-readable detail.
    pub fn new(code: Code, detail: impl Into<Cow<'static, str>>) -> Problem {
        Problem {
            code,
            detail: detail.into(),
            outcome: None,
            found: None,
            violations: Box::default(),
            allow: None,
            closes: false,
        }
    }

    /// Returns the error code.
    pub fn code(&self) -> Code {
        self.code
    }

    /// The error for a failed condition. `found` is the key's revision, or 0 if the key does not exist.
    pub fn condition_failed(found: u64) -> Problem {
        let detail = match found {
            0 => "the key does not exist".to_owned(),
            found => format!("the key is at revision {found}"),
        };
        Problem {
            found: Some(found),
            ..Problem::new(Code::ConditionFailed, detail)
        }
    }

    /// The error for a write that conflicts with a JSON Schema.
    pub fn schema_violation(detail: String, violations: &[FieldViolation]) -> Problem {
        Problem {
            violations: violations.into(),
            ..Problem::new(Code::SchemaViolation, detail).of_write()
        }
    }

    /// The 404 error for a path that no handler serves.
    pub fn no_route(path: &str) -> Problem {
        let path: String = path.chars().take(128).collect();
        Problem::new(Code::NotFound, format!("there is no route `{path}`"))
    }

    /// A 405 error; `allow` is the value of its `Allow` header.
    pub fn method_not_allowed(allow: &'static str) -> Problem {
        Problem {
            allow: Some(allow),
            ..Problem::new(
                Code::MethodNotAllowed,
                format!("this route supports only {allow}"),
            )
        }
    }

    /// Replaces the detail with a more specific one.
    pub fn with_detail(self, detail: &'static str) -> Problem {
        let detail = detail.into();
        Problem { detail, ..self }
    }

    /// Marks the problem as the error of a write. The outcome defaults to `NotApplied`.
    pub fn of_write(mut self) -> Problem {
        self.outcome.get_or_insert(Outcome::NotApplied);
        self
    }

    /// Marks the problem as the error of a request that may have changed something, whatever its last step reports.
    pub fn possibly_applied(mut self) -> Problem {
        self.outcome = Some(Outcome::Unknown);
        self
    }

    /// Writes the problem as a JSON object.
    pub fn write_json(&self, out: &mut Vec<u8>) {
        json::object(out, |object| self.write_fields(object));
    }

    /// Writes the problem's fields into an existing object.
    pub fn write_fields(&self, object: &mut ObjectWriter<'_>) {
        let kind = ["urn:caucus:problem:", self.code.name()].concat();
        object.text("type", &kind);
        object.text("title", self.code.title());
        object.number("status", u64::from(self.code.status().as_u16()));
        object.text("detail", &self.detail);
        object.text("code", self.code.name());
        object.boolean("retryable", self.code.is_retryable());
        match self.outcome {
            Some(Outcome::NotApplied) => object.text("outcome", "not_applied"),
            Some(Outcome::Unknown) => object.text("outcome", "unknown"),
            Some(Outcome::Read) | None => {}
        }
        if let Some(found) = self.found {
            object.number("found_revision", found);
        }
        if !self.violations.is_empty() {
            object.objects("violations", &self.violations, |object, violation| {
                object.text("path", &violation.path);
                object.text("field", &violation.field);
                object.text("keyword", &violation.keyword);
                object.text("message", &violation.message);
                if let Some(line) = violation.line {
                    object.number("line", line as u64);
                }
            });
        }
    }

    /// Returns the response, with the headers that the code requires.
    pub fn into_response(self) -> FullResponse {
        let mut body = Vec::with_capacity(256);
        self.write_json(&mut body);
        let media_type = HeaderValue::from_static("application/problem+json");
        let mut response = reply::typed(self.code.status(), media_type, body);
        let headers = response.headers_mut();
        if let Some(allow) = self.allow {
            headers.insert(ALLOW, HeaderValue::from_static(allow));
        }
        if self.closes {
            headers.insert(CONNECTION, HeaderValue::from_static("close"));
        }
        if self.code == Code::NotSignedIn {
            // `Basic` would make browsers show their own password prompt.
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if matches!(
            self.code.status(),
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS
        ) {
            headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}

/// Returns the schema of a problem's `code`.
pub fn code_schema() -> serde_json::Value {
    let codes: Vec<&str> = Code::ALL.iter().map(|code| code.name()).collect();
    let titles = Code::ALL.iter();
    let titles = titles.map(|code| format!("`{}`: {}", code.name(), code.title()));
    let description = titles.collect::<Vec<_>>().join("; ");
    serde_json::json!({ "type": "string", "enum": codes, "description": description })
}

/// Returns the error for an invalid body, parameter or field.
pub fn invalid(why: impl Into<Cow<'static, str>>) -> Problem {
    Problem::new(Code::InvalidRequest, why)
}

impl From<Error> for Problem {
    fn from(error: Error) -> Problem {
        let code = match &error.reason {
            Reason::Denied(Denial::NoRight(_)) => Code::PermissionDenied,
            Reason::Denied(Denial::Crowded) => Code::Busy,
            Reason::Denied(_) => Code::NotSignedIn,
            Reason::Limited(_) => Code::LimitReached,
            Reason::NoSpace(_) => Code::NoSpace,
            Reason::Alarm(_) => Code::AlarmActive,
            Reason::Following(_) => Code::Following,
            Reason::Expired => Code::Expired,
            Reason::ResultsForgotten { .. } => Code::ResultsForgotten,
            Reason::FutureRevision => Code::FutureRevision,
            Reason::Compacted { .. } => Code::Compacted,
            Reason::LeaseNotFound => Code::LeaseNotFound,
            Reason::Conflict => Code::Conflict,
            Reason::IdempotencyKeyReused => Code::IdempotencyKeyReused,
            Reason::Invalid(_) => Code::InvalidRequest,
            Reason::Busy(_) => Code::Busy,
            Reason::Unavailable(_) | Reason::AuditFailing => Code::Unavailable,
            Reason::Deadline => Code::Deadline,
        };
        Problem {
            outcome: Some(error.outcome),
            ..Problem::new(code, error.reason.to_string())
        }
    }
}
