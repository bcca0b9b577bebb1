//! Reads and writes blobs.

use super::{STREAM_TIMEOUT, Store, call, optional, unique_name};
use crate::oci::Descriptor;
use crate::{Code, CriError, Map, Result};
use bytes::{Bytes, BytesMut};
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt, TryStreamExt};
use rkube_proto::containerd::content::{
    AbortRequest, Info, InfoRequest, ReadContentRequest, UpdateRequest, WriteAction,
    WriteContentRequest, WriteContentResponse, content_client::ContentClient,
};
use std::io;
use std::pin::pin;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// The size of one read or write. Reads are separate calls, so that a slow consumer cannot exhaust the flow-control
/// window that all calls share.
const CHUNK_BYTES: usize = 1 << 20;
/// How many writes may lack their response, so that containerd hashes one chunk while the next is produced.
const MAX_PENDING_WRITES: usize = 2;
/// The maximum size of a manifest or a configuration.
const MAX_DOCUMENT_BYTES: u64 = 4 << 20;

/// A stored blob.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blob {
    pub digest: String,
    pub size: u64,
    pub labels: Map,
}

impl Store {
    /// Looks up a blob; `None` if it is not on the node.
    pub async fn blob(&self, digest: &str) -> Result<Option<Blob>> {
        let request = self.unary(InfoRequest { digest: digest.to_owned() });
        let mut client = ContentClient::new(self.channel());
        let response = optional(call("BlobInfo", digest, client.info(request)).await)?;
        let info = response.and_then(|response| response.into_inner().info);
        Ok(info.map(|Info { digest, size, labels }| Blob { digest, size: size as u64, labels }))
    }

    /// Sets these labels of a blob and keeps the others. An empty value removes a label.
    pub async fn label_blob(&self, digest: &str, labels: Map) -> Result<()> {
        if labels.is_empty() {
            // An empty mask would replace all labels.
            return Ok(());
        }
        let paths = labels.keys().map(|key| format!("labels.{key}")).collect();
        let request = self.unary(UpdateRequest {
            info: Some(Info { digest: digest.to_owned(), size: 0, labels }),
            update_mask: Some(prost_types::FieldMask { paths }),
        });
        call("LabelBlob", digest, ContentClient::new(self.channel()).update(request))
            .await
            .map(drop)
    }

    /// Streams the content of a blob.
    pub fn read_blob(&self, blob: &Descriptor) -> BoxStream<'static, io::Result<Bytes>> {
        let store = self.clone();
        let digest = blob.digest.clone();
        let size = blob.size;
        let read = move |offset: u64| {
            let store = store.clone();
            let digest = digest.clone();
            async move {
                store.read_range(&digest, offset, (size - offset).min(CHUNK_BYTES as u64)).await
            }
        };
        stream::iter((0..size).step_by(CHUNK_BYTES)).then(read).map_err(io::Error::other).boxed()
    }

    /// Reads a manifest or a configuration of at most 4 MiB.
    pub async fn read_document(&self, blob: &Descriptor) -> Result<Bytes> {
        if blob.size > MAX_DOCUMENT_BYTES {
            let message = format!("the document is larger than {MAX_DOCUMENT_BYTES} bytes");
            return Err(CriError::new("ReadBlob", &blob.digest, Code::Other, message));
        }
        self.read_range(&blob.digest, 0, blob.size).await
    }

    async fn read_range(&self, digest: &str, offset: u64, size: u64) -> Result<Bytes> {
        let message = ReadContentRequest {
            digest: digest.to_owned(),
            offset: offset as i64,
            size: size as i64,
        };
        let read = async {
            let mut client = ContentClient::new(self.channel());
            let mut parts = client.read(self.unary(message)).await?.into_inner();
            let mut content = BytesMut::with_capacity(size as usize);
            while let Some(part) = parts.message().await? {
                content.extend_from_slice(&part.data);
            }
            if content.len() as u64 == size {
                Ok(content.freeze())
            } else {
                Err(tonic::Status::data_loss("the blob differs from its descriptor in size"))
            }
        };
        call("ReadBlob", digest, read).await
    }

    /// Stores a manifest or a configuration.
    pub async fn write_document(
        &self,
        media_type: &str,
        content: Bytes,
        labels: Map,
    ) -> Result<Descriptor> {
        let descriptor = Descriptor::of(media_type, &content);
        self.write_blob(stream::iter([Ok(content)]), Some(&descriptor), labels).await?;
        Ok(descriptor)
    }

    /// Stores a blob, or adds the labels and this client's lease to the identical blob that exists.
    ///
    /// With `expected`, other content is rejected, and `content` is not polled if the blob exists.
    pub async fn write_blob(
        &self,
        content: impl Stream<Item = io::Result<Bytes>>,
        expected: Option<&Descriptor>,
        labels: Map,
    ) -> Result<Blob> {
        let name = unique_name();
        let (digest, size) =
            expected.map(|blob| (blob.digest.clone(), blob.size)).unwrap_or_default();
        let mut blob = Blob { digest, size, labels };
        match self.ingest(&name, content, &mut blob).await {
            Ok(()) => Ok(blob),
            Err(error) if error.code == Code::AlreadyExists => {
                self.label_blob(&blob.digest, blob.labels.clone()).await.map(|()| blob)
            }
            Err(error) => {
                // If this fails too, containerd removes the partial blob when its lease ends.
                let request = self.unary(AbortRequest { r#ref: name });
                let _ =
                    call("AbortBlob", "", ContentClient::new(self.channel()).abort(request)).await;
                Err(error)
            }
        }
    }

    /// Writes and commits a blob, and fills in its digest and size if they are not known.
    async fn ingest(
        &self,
        name: &str,
        content: impl Stream<Item = io::Result<Bytes>>,
        blob: &mut Blob,
    ) -> Result<()> {
        let subject = blob.digest.clone();
        let failed = |message: String| CriError::new("WriteBlob", &subject, Code::Other, message);
        let limit = if subject.is_empty() { u64::MAX } else { blob.size };
        let mut writer = Writer::open(self, name, &subject).await?;
        let mut content = pin!(content);
        let mut offset = 0;
        let mut pending = BytesMut::new();
        let mut has_ended = false;
        while !has_ended {
            match content.try_next().await.map_err(|e| failed(e.to_string()))? {
                Some(part) => pending.extend_from_slice(&part),
                None => has_ended = true,
            }
            if pending.len() as u64 > limit - offset {
                return Err(failed(format!("the content is larger than {limit} bytes")));
            }
            // Each write has a response, so small parts, such as the frames of a download, are combined.
            while pending.len() >= if has_ended { 1 } else { CHUNK_BYTES } {
                let data = pending.split_to(pending.len().min(CHUNK_BYTES)).freeze();
                let next = offset + data.len() as u64;
                writer
                    .start(WriteContentRequest { data, ..at(WriteAction::Write, offset) })
                    .await?;
                offset = next;
            }
        }
        if subject.is_empty() {
            blob.digest = writer.send(at(WriteAction::Stat, offset)).await?;
            blob.size = offset;
        }
        let commit = WriteContentRequest {
            total: blob.size as i64,
            // If the expected blob exists, containerd aborts the write without adding that blob to the lease.
            expected: subject.clone(),
            labels: blob.labels.clone(),
            ..at(WriteAction::Commit, offset)
        };
        writer.send(commit).await.map(drop)
    }
}

fn at(action: WriteAction, offset: u64) -> WriteContentRequest {
    WriteContentRequest { action: action.into(), offset: offset as i64, ..Default::default() }
}

/// A write stream, on which each request has one response.
struct Writer<'a> {
    subject: &'a str,
    requests: mpsc::Sender<WriteContentRequest>,
    responses: tonic::Streaming<WriteContentResponse>,
    /// The number of requests whose response was not read.
    pending: usize,
}

impl<'a> Writer<'a> {
    async fn open(store: &Store, name: &str, expected: &'a str) -> Result<Self> {
        let first = WriteContentRequest {
            r#ref: name.to_owned(),
            expected: expected.to_owned(),
            ..at(WriteAction::Stat, 0)
        };
        let (requests, rest) = mpsc::channel(1);
        let request =
            store.request(stream::iter([first]).chain(ReceiverStream::new(rest)), STREAM_TIMEOUT);
        let mut client = ContentClient::new(store.channel());
        let responses = call("WriteBlob", expected, client.write(request)).await?.into_inner();
        let mut writer = Self { subject: expected, requests, responses, pending: 1 };
        writer.receive().await.map(|_| writer)
    }

    /// Sends a request without waiting for its response.
    async fn start(&mut self, request: WriteContentRequest) -> Result<()> {
        if self.pending == MAX_PENDING_WRITES {
            self.receive().await?;
        }
        // If the stream has ended, a response has the cause.
        let _ = self.requests.send(request).await;
        self.pending += 1;
        Ok(())
    }

    /// Sends a request and returns the digest in its response.
    async fn send(&mut self, request: WriteContentRequest) -> Result<String> {
        self.start(request).await?;
        while self.pending > 1 {
            self.receive().await?;
        }
        self.receive().await
    }

    async fn receive(&mut self) -> Result<String> {
        self.pending -= 1;
        let response = call("WriteBlob", self.subject, self.responses.message()).await?;
        let closed =
            || CriError::new("WriteBlob", self.subject, Code::Unavailable, "the stream was closed");
        response.map(|response| response.digest).ok_or_else(closed)
    }
}
