//! Saves images from nodes in memory to a directory.

use super::store::{INDEX_PREFIX, PART_BYTES};
use super::{Image, ImageStore, Saving, Verification, label, prune, restore};
use crate::backup::location::Location;
use anyhow::Result;
use futures::TryStreamExt;
use jiff::Timestamp;
use kube::client::Body;
use parking_lot::Mutex;
use rkube_api::extensions::images::{Catalogs, Entry};
use rkube_cri::oci::{self, Descriptor, Manifest};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

const VERIFY_INTERVAL: Duration = Duration::from_secs(60);

/// The blobs that the nodes a and b serve, by node and digest.
type Blobs = BTreeMap<(String, String), Vec<u8>>;

struct Site {
    dir: tempfile::TempDir,
    store: Arc<ImageStore>,
    blobs: Arc<Mutex<Blobs>>,
    client: kube::Client,
}

fn respond(blobs: &Blobs, path: &str) -> http::Response<Body> {
    let node = |name| {
        let conditions = [json!({"type": "Ready", "status": "True"})];
        json!({"metadata": {"name": name}, "status": {"conditions": conditions, "nodeInfo": {"architecture": "amd64"}}})
    };
    let content = match Vec::from_iter(path.split('/'))[..] {
        ["", "api", "v1", "nodes"] => {
            Some(json!({"metadata": {}, "items": [node("a"), node("b")]}).to_string().into_bytes())
        }
        ["", "api", "v1", "nodes", node, .., digest] => {
            blobs.get(&(node.into(), digest.into())).cloned()
        }
        _ => None,
    };
    let status = if content.is_some() { 200 } else { 404 };
    http::Response::builder().status(status).body(content.unwrap_or_default().into()).unwrap()
}

fn verification_of_all() -> Verification {
    let mut verification = Verification::default();
    verification.add(Timestamp::UNIX_EPOCH..Timestamp::MAX);
    verification
}

impl Site {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let blobs = Arc::<Mutex<Blobs>>::default();
        let served = blobs.clone();
        let service = tower::service_fn(move |request: http::Request<Body>| {
            std::future::ready(Ok::<_, !>(respond(&served.lock(), request.uri().path())))
        });
        Site {
            store: Arc::new(ImageStore::in_dir(dir.path())),
            dir,
            blobs,
            client: kube::Client::new(service, ""),
        }
    }

    fn add_blob(&self, media_type: &str, content: &[u8]) -> Descriptor {
        let blob = Descriptor::of(media_type, content);
        for node in ["a", "b"] {
            self.blobs.lock().insert((node.into(), blob.digest.clone()), content.into());
        }
        blob
    }

    fn add_manifest(&self, layers: &[&[u8]]) -> Descriptor {
        let layers = Vec::from_iter(layers.iter().map(|layer| self.add_blob(oci::LAYER, layer)));
        let manifest = Manifest::new(self.add_blob(oci::CONFIG, b"{}"), &layers);
        self.add_blob(oci::MANIFEST, &serde_json::to_vec(&manifest).unwrap())
    }

    fn damage(&self, node: &str, content: &[u8]) {
        self.blobs.lock().get_mut(&(node.into(), oci::digest(content))).unwrap()[0] ^= 1;
    }

    async fn back_up(&self, backup: &str, documents: &[&Descriptor]) -> Result<()> {
        let image = |document: &&Descriptor| Image {
            digest: document.digest.clone(),
            entry: Entry {
                media_type: document.media_type.clone(),
                size: document.size,
                architecture: "amd64".into(),
                ..Entry::default()
            },
            label: "app".into(),
        };
        std::fs::write(self.dir.path().join(backup), "").unwrap();
        Saving::begin(&self.client, &self.store, backup, documents.iter().map(image).collect())
            .await?
            .complete()
            .await
    }

    async fn delete_backup(&self, backup: &str) {
        std::fs::remove_file(self.dir.path().join(backup)).unwrap();
        prune(&self.store, &Location::Dir(self.dir.path().into())).await.unwrap();
    }

    /// The blobs in the archive that a restore would load, each of which must have its digest.
    async fn restore(&self, document: &Descriptor) -> Result<Vec<Vec<u8>>> {
        let blobs: Vec<Descriptor> =
            self.store.read_json(&self.store.image_name(&document.digest)).await?;
        let archive =
            restore::archive(self.store.clone(), &blobs)?.try_collect::<Vec<_>>().await?.concat();
        let mut contents = Vec::new();
        for entry in tar::Archive::new(&*archive).entries()? {
            let mut entry = entry?;
            let mut content = Vec::new();
            entry.read_to_end(&mut content)?;
            if let Ok(name) = entry.path()?.strip_prefix("blobs/sha256") {
                assert_eq!(oci::digest(&content), format!("sha256:{}", name.display()));
                contents.push(content);
            }
        }
        Ok(contents)
    }
}

#[tokio::test]
async fn layer_is_deleted_with_the_last_backup_that_needs_it() {
    let site = Site::new();
    let old = site.add_manifest(&[b"base", b"old"]);
    let new = site.add_manifest(&[b"base", b"new"]);
    site.back_up("first", &[&old]).await.unwrap();
    site.back_up("second", &[&new]).await.unwrap();
    // What the store has needs no node.
    site.blobs.lock().clear();
    site.back_up("third", &[&new]).await.unwrap();

    site.delete_backup("second").await;
    assert_eq!(site.restore(&old).await.unwrap()[2..], [&b"base"[..], b"old"]);
    site.delete_backup("first").await;
    site.restore(&old).await.unwrap_err();
    assert_eq!(site.restore(&new).await.unwrap()[2..], [&b"base"[..], b"new"]);
    site.delete_backup("third").await;
    assert_eq!(site.store.list().await.unwrap().len(), 0);
}

#[tokio::test]
async fn damaged_copy_on_a_node_never_counts_as_saved() {
    let site = Site::new();
    let large = vec![7; usize::try_from(PART_BYTES).unwrap() + 1];
    let image = site.add_manifest(&[&large]);
    let other = site.add_manifest(&[b"other"]);
    site.damage("a", &large);
    site.damage("b", &large);
    for _attempt in 0..2 {
        let error = site.back_up("first", &[&image, &other]).await.unwrap_err().to_string();
        assert!(error.contains("lacks these images: app (from a: the node's copy of"), "{error}");
    }
    site.restore(&image).await.unwrap_err();
    site.restore(&other).await.unwrap();

    // The same change repairs it.
    site.damage("b", &large);
    site.back_up("first", &[&image, &other]).await.unwrap();
    assert!(site.restore(&image).await.unwrap()[2] == large);
}

#[tokio::test]
async fn damaged_files_are_found_and_written_again() {
    let site = Site::new();
    let image = site.add_manifest(&[b"layer"]);
    site.back_up("first", &[&image]).await.unwrap();
    for name in
        site.store.list().await.unwrap().iter().filter(|name| !name.starts_with(INDEX_PREFIX))
    {
        std::fs::write(site.store.path(name), "damaged").unwrap();
        site.restore(&image).await.unwrap_err();
        verification_of_all().run(&site.store, VERIFY_INTERVAL).await.unwrap();
        site.back_up("second", &[&image]).await.unwrap();
        site.restore(&image).await.unwrap();
    }
}

#[tokio::test]
async fn unreadable_file_stays_due() {
    let site = Site::new();
    site.back_up("first", &[&site.add_manifest(&[b"layer"])]).await.unwrap();
    let names = site.store.list().await.unwrap();
    let name = names.iter().find(|name| !name.starts_with(INDEX_PREFIX)).unwrap();
    let path = site.store.path(name);
    std::fs::remove_file(&path).unwrap();
    std::fs::create_dir(&path).unwrap();

    let mut verification = verification_of_all();
    for _ in 0..2 {
        verification.run(&site.store, VERIFY_INTERVAL).await.unwrap_err();
        assert!(!verification.is_complete());
    }
    std::fs::remove_dir(&path).unwrap();
    std::fs::write(&path, "damaged").unwrap();
    verification.run(&site.store, VERIFY_INTERVAL).await.unwrap();
    assert!(verification.is_complete());
    assert!(!site.store.list().await.unwrap().contains(name));
}

#[tokio::test]
async fn index_is_saved_with_the_manifest_of_its_architecture() {
    let site = Site::new();
    let entry = |architecture: &str| -> Value {
        let mut manifest = json!(site.add_manifest(&[architecture.as_bytes()]));
        manifest["platform"] = json!({"os": "linux", "architecture": architecture});
        manifest
    };
    let index = json!({"manifests": [entry("arm64"), entry("amd64")]});
    let index = site.add_blob(oci::INDEX, index.to_string().as_bytes());
    site.back_up("first", &[&index]).await.unwrap();
    assert_eq!(site.restore(&index).await.unwrap()[3..], [b"amd64"]);
}

#[test]
fn label_has_the_name_and_the_namespace() {
    let mut catalogs = Catalogs::default();
    for (namespace, digest, names) in [
        (None, "1", &["base".to_owned()][..]),
        (Some("ann"), "2", &["app".to_owned()]),
        (Some("borrower"), "2", &[]),
        (Some("ann"), "3", &[]),
    ] {
        catalogs.entry(namespace).publish(digest, &Entry::default(), names);
    }
    let labels = ["1", "2", "3"].map(|digest| label(&catalogs, digest));
    assert_eq!(labels, ["base", "app of namespace ann", "3 of namespace ann"]);
}
