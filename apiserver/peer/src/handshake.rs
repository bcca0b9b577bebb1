//! Validates a peer's hello and encodes rejections as gRPC statuses. Membership rejections also carry a
//! machine-readable value in the metadata.

use crate::inbox::Rejection;
use crate::name::peer_name;
use rkube_api::release;
use rkube_proto::peer::Hello;
use rkube_store::Identity;
use std::fmt::Display;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Status};

const REJECTION_METADATA_KEY: &str = "rkube-refusal";
const REMOVED: &str = "removed";
const UNKNOWN: &str = "unknown";

impl Rejection {
    /// The status that the rejected member receives.
    pub(crate) fn status(self, member: u64) -> Status {
        let (code, word, message) = match self {
            Rejection::Removed => {
                (Code::FailedPrecondition, REMOVED, "was removed from the cluster and must stop")
            }
            Rejection::Unknown => (Code::Unavailable, UNKNOWN, "is not known to this member yet"),
        };
        let mut metadata = MetadataMap::new();
        metadata.insert(REJECTION_METADATA_KEY, MetadataValue::from_static(word));
        Status::with_metadata(code, format!("member {member:016x} {message}"), metadata)
    }

    /// The membership rejection in a status, if there is one.
    pub(crate) fn of(status: &Status) -> Option<Self> {
        let word = status.metadata().get(REJECTION_METADATA_KEY)?;
        match (status.code(), word.as_bytes()) {
            (Code::FailedPrecondition, word) if word == REMOVED.as_bytes() => {
                Some(Rejection::Removed)
            }
            (Code::Unavailable, word) if word == UNKNOWN.as_bytes() => Some(Rejection::Unknown),
            _ => None,
        }
    }
}

/// A release's version and the range of frame versions that it supports.
#[derive(Clone, Copy)]
pub(crate) struct Versions<'a> {
    pub(crate) program: &'a str,
    pub(crate) oldest: u32,
    pub(crate) newest: u32,
}

impl Display for Versions<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Versions { program, oldest, newest } = self;
        write!(f, "rkube {program} supports frame versions {oldest} to {newest}")
    }
}

/// Checks that a caller belongs to this cluster.
pub(crate) fn same_cluster(local: Identity, caller: Identity) -> Result<(), Status> {
    if caller.cluster_id == local.cluster_id {
        return Ok(());
    }
    let theirs = caller.cluster_id;
    let ours = local.cluster_id;
    Err(Status::permission_denied(format!(
        "member {:016x} belongs to cluster {theirs:016x}, this is cluster {ours:016x}",
        caller.member_id
    )))
}

/// Rejects a peer that is older than the previous release. Both ends of a link check, so that both log the cause.
pub(crate) fn check_release(own: &str, peer: &str) -> Result<(), Status> {
    release::require_previous(own, peer)
        .map_err(|error| Status::failed_precondition(error.to_string()))
}

/// Checks a hello against the sender's certificate and the receiver's identity. Returns the newest frame version that
/// both support.
pub(crate) fn check_hello(
    own: Identity,
    supported: Versions<'_>,
    caller: Identity,
    hello: &Hello,
) -> Result<u32, Status> {
    same_cluster(own, caller)?;
    let sender = Identity { cluster_id: hello.cluster_id, member_id: hello.sender_id };
    if sender != caller {
        return Err(Status::permission_denied(format!(
            "the hello identifies {}, but the certificate identifies {}",
            peer_name(sender),
            peer_name(caller)
        )));
    }
    if hello.receiver_id != own.member_id || caller.member_id == own.member_id {
        return Err(Status::permission_denied(format!(
            "this is member {:016x}; {:016x} expected member {:016x}",
            own.member_id, caller.member_id, hello.receiver_id
        )));
    }
    check_release(supported.program, &hello.version)?;
    let theirs = Versions {
        program: &hello.version,
        oldest: hello.oldest_frame_version,
        newest: hello.frame_version,
    };
    let newest = supported.newest.min(theirs.newest);
    let oldest = supported.oldest.max(theirs.oldest);
    if newest < oldest {
        return Err(Status::failed_precondition(format!(
            "{theirs} and {supported}: no common version"
        )));
    }
    Ok(newest)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: Identity = Identity { cluster_id: 7, member_id: 1 };
    const CALLER: Identity = Identity { cluster_id: 7, member_id: 2 };

    fn hello() -> Hello {
        Hello {
            cluster_id: 7,
            sender_id: 2,
            receiver_id: 1,
            version: "0.3.0".into(),
            oldest_frame_version: 3,
            frame_version: 4,
            ..Hello::default()
        }
    }

    fn negotiated(oldest: u32, newest: u32, hello: &Hello) -> Result<u32, String> {
        let supported = Versions { program: "0.2.0", oldest, newest };
        check_hello(OWN, supported, CALLER, hello).map_err(|status| status.message().to_owned())
    }

    #[test]
    fn newest_common_frame_version_is_used() {
        assert_eq!(negotiated(3, 4, &hello()), Ok(4));
        assert_eq!(negotiated(2, 3, &hello()), Ok(3));
        assert_eq!(negotiated(4, 5, &hello()), Ok(4));
    }

    #[test]
    fn incompatible_versions_are_named_in_the_error() {
        for (oldest, newest) in [(1, 2), (5, 6)] {
            let message = format!(
                "rkube 0.3.0 supports frame versions 3 to 4 and rkube 0.2.0 supports frame versions \
                 {oldest} to {newest}: no common version"
            );
            assert_eq!(negotiated(oldest, newest, &hello()), Err(message));
        }
    }

    #[test]
    fn peer_before_the_previous_release_is_rejected() {
        let check = |program| {
            check_hello(OWN, Versions { program, oldest: 3, newest: 4 }, CALLER, &hello())
        };
        assert_eq!(check("0.4.1").unwrap(), 4);
        assert_eq!(
            check("0.5.0").unwrap_err().message(),
            "rkube 0.3.0 is too old for 0.5.0, because a rolling upgrade works only from the previous release; stop all \
             machines, upgrade them, and start them"
        );
    }

    #[test]
    fn hello_must_match_the_certificate() {
        for wrong in [
            Hello { cluster_id: 8, ..hello() },
            Hello { sender_id: 3, ..hello() },
            Hello { receiver_id: 3, ..hello() },
        ] {
            assert!(negotiated(3, 4, &wrong).is_err(), "{wrong:?}");
        }
        let elsewhere = Identity { cluster_id: 8, member_id: 2 };
        let hello = Hello { cluster_id: 8, ..hello() };
        let supported = Versions { program: "", oldest: 3, newest: 4 };
        let status = check_hello(OWN, supported, elsewhere, &hello).unwrap_err();
        assert!(status.message().contains("cluster 0000000000000008"), "{status}");
    }

    #[test]
    fn rejection_round_trips_through_a_status() {
        for rejection in [Rejection::Removed, Rejection::Unknown] {
            assert_eq!(Rejection::of(&rejection.status(5)), Some(rejection));
        }
        assert_eq!(Rejection::of(&Status::failed_precondition("removed")), None);
    }
}
