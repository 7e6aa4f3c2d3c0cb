//! The codes of errors. Programs decide by the code of an error, so its text is free to change.
//!
//! A released code keeps its name and its meaning. docs/reference/http.md has the meanings, and
//! `openapi.json` lists the names.

use axum::http::StatusCode;

/// Declares [`Code`] from a table with the variant, the name and the status of each code.
macro_rules! codes {
    ($($variant:ident $name:literal $status:ident,)*) => {
        /// The cause of an error, as the field `code` of its body names it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Code {
            $($variant,)*
        }

        impl Code {
            #[cfg(test)]
            const ALL: &[Self] = &[$(Self::$variant,)*];

            pub(crate) fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            pub(crate) fn status(self) -> StatusCode {
                match self {
                    $(Self::$variant => StatusCode::$status,)*
                }
            }
        }
    };
}

codes! {
    InvalidRequest "invalid_request" BAD_REQUEST,
    UnknownParameter "unknown_parameter" BAD_REQUEST,
    UnknownField "unknown_field" BAD_REQUEST,
    NeedsPeer "needs_peer" BAD_REQUEST,
    KeyTooLong "key_too_long" BAD_REQUEST,
    InvalidKey "invalid_key" BAD_REQUEST,
    InvalidLine "invalid_line" BAD_REQUEST,
    IncompleteImport "incomplete_import" BAD_REQUEST,
    PrefixUnmatched "prefix_unmatched" BAD_REQUEST,
    Cancelled "cancelled" BAD_REQUEST,
    Unauthorized "unauthorized" UNAUTHORIZED,
    Forbidden "forbidden" FORBIDDEN,
    UnknownPath "unknown_path" NOT_FOUND,
    KeyNotFound "key_not_found" NOT_FOUND,
    MemberNotFound "member_not_found" NOT_FOUND,
    MessageNotFound "message_not_found" NOT_FOUND,
    QueryNotFound "query_not_found" NOT_FOUND,
    LockNotHeld "lock_not_held" NOT_FOUND,
    MethodNotAllowed "method_not_allowed" METHOD_NOT_ALLOWED,
    RequestTimeout "request_timeout" REQUEST_TIMEOUT,
    LockHeld "lock_held" CONFLICT,
    NoSeeds "no_seeds" CONFLICT,
    HasSeeds "has_seeds" CONFLICT,
    UnseenValues "unseen_values" CONFLICT,
    TooManySiblings "too_many_siblings" CONFLICT,
    ConditionFailed "condition_failed" PRECONDITION_FAILED,
    LockLost "lock_lost" PRECONDITION_FAILED,
    BodyTooLarge "body_too_large" PAYLOAD_TOO_LARGE,
    UnsupportedMediaType "unsupported_media_type" UNSUPPORTED_MEDIA_TYPE,
    HeadersTooLarge "headers_too_large" REQUEST_HEADER_FIELDS_TOO_LARGE,
    UnsupportedCondition "unsupported_condition" NOT_IMPLEMENTED,
    ReplicaUnreachable "replica_unreachable" BAD_GATEWAY,
    Starting "starting" SERVICE_UNAVAILABLE,
    Stopping "stopping" SERVICE_UNAVAILABLE,
    Overloaded "overloaded" SERVICE_UNAVAILABLE,
    NotReady "not_ready" SERVICE_UNAVAILABLE,
    FetchingData "fetching_data" SERVICE_UNAVAILABLE,
    MembersUnknown "members_unknown" SERVICE_UNAVAILABLE,
    NoQuorum "no_quorum" SERVICE_UNAVAILABLE,
    TooManyLocks "too_many_locks" SERVICE_UNAVAILABLE,
    HolderWritesMissing "holder_writes_missing" SERVICE_UNAVAILABLE,
    ReplicaBehind "replica_behind" SERVICE_UNAVAILABLE,
    ReplicaJoining "replica_joining" SERVICE_UNAVAILABLE,
    NoReplica "no_replica" SERVICE_UNAVAILABLE,
    DiskStalled "disk_stalled" SERVICE_UNAVAILABLE,
    TooFewCopies "too_few_copies" GATEWAY_TIMEOUT,
    LockLostAfterWrite "lock_lost_after_write" GATEWAY_TIMEOUT,
    PartlyPublished "partly_published" GATEWAY_TIMEOUT,
    StoreFull "store_full" INSUFFICIENT_STORAGE,
    DiskFull "disk_full" INSUFFICIENT_STORAGE,
    TooManyReplicas "too_many_replicas" INSUFFICIENT_STORAGE,
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::http::description;
    use crate::proto::message::Role;

    #[test]
    fn openapi_and_the_manual_list_each_code() {
        let names: Value = Code::ALL.iter().map(|code| code.name()).collect();
        assert_eq!(description(Role::Peer)["components"]["schemas"]["Code"]["enum"], names);

        let manual = include_str!("../../docs/reference/http.md");
        for code in Code::ALL {
            let row = format!("| {} | `{}` |", code.status().as_u16(), code.name());
            assert!(manual.contains(&row), "docs/reference/http.md has no row {row}");
        }
    }
}
