//! containerd's image store, which the CRI does not expose: blobs, image names and leases.
//!
//! containerd deletes every blob that no image or lease references. Write blobs through a [`Store::leased`] client, and
//! delete the lease once an image references them.

mod containers;
mod content;
mod images;
mod leases;
mod processes;
mod snapshots;

pub use containers::ContainerRecord;
pub use content::Blob;
pub use images::{ImageRecord, PlatformImage};
pub use leases::{Lease, Resource};
pub use processes::{Process, ProcessOptions, ProcessUser};

use crate::containerd::in_namespace;
use crate::{Code, CriError, Result};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;

/// The timeout of one call, or of one message of a stream. A commit syncs the whole blob.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// The deadline of a stream, whose messages have their own timeout.
const STREAM_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// A client for containerd's image store, in the CRI's namespace.
#[derive(Clone)]
pub struct Store {
    channel: Channel,
    lease: Option<MetadataValue<Ascii>>,
}

impl Store {
    /// Creates a client for `endpoint`, a path or a `unix://` URL. Must be called within a tokio runtime.
    ///
    /// It has its own connection, so that transfers do not delay CRI calls.
    pub fn new(endpoint: &str) -> Self {
        let path = PathBuf::from(endpoint.strip_prefix("unix://").unwrap_or(endpoint));
        Self::over(crate::channel(path))
    }

    pub(crate) fn over(channel: Channel) -> Self {
        Self { channel, lease: None }
    }

    /// A client whose new blobs and snapshots belong to an existing lease.
    pub fn leased(&self, id: &str) -> Result<Self> {
        let invalid = |_| CriError::new("Lease", id, Code::InvalidArgument, "invalid lease ID");
        Ok(Self { channel: self.channel.clone(), lease: Some(id.parse().map_err(invalid)?) })
    }

    /// The connection, for clients of containerd's other services.
    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// A request in the CRI's namespace and under this client's lease.
    pub fn request<T>(&self, message: T, timeout: Duration) -> tonic::Request<T> {
        let mut request = in_namespace(message, timeout);
        if let Some(lease) = &self.lease {
            request.metadata_mut().insert("containerd-lease", lease.clone());
        }
        request
    }

    fn unary<T>(&self, message: T) -> tonic::Request<T> {
        self.request(message, CALL_TIMEOUT)
    }
}

/// Awaits a response, turning a failure into an error that names the call and its subject.
async fn call<T>(
    operation: &'static str,
    subject: &str,
    response: impl Future<Output = std::result::Result<T, tonic::Status>>,
) -> Result<T> {
    let Ok(response) = tokio::time::timeout(CALL_TIMEOUT, response).await else {
        let message = format!("no response within {} s", CALL_TIMEOUT.as_secs());
        return Err(CriError::new(operation, subject, Code::DeadlineExceeded, message));
    };
    response.map_err(|status| CriError::from_status(operation, subject, &status))
}

/// Turns NotFound into `None`.
fn optional<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.is_not_found() => Ok(None),
        result => result.map(Some),
    }
}

fn time(stamp: Option<prost_types::Timestamp>) -> SystemTime {
    stamp.and_then(|stamp| stamp.try_into().ok()).unwrap_or(SystemTime::UNIX_EPOCH)
}

/// A name that no other writer or lease has.
fn unique_name() -> String {
    use std::hash::{BuildHasher, RandomState};
    format!("rkube-{:016x}", RandomState::new().hash_one(SystemTime::now()))
}
