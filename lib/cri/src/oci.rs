//! The documents of the OCI image format, which also cover Docker's equivalents.

use crate::Map;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

pub const INDEX: &str = "application/vnd.oci.image.index.v1+json";
pub const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
pub const CONFIG: &str = "application/vnd.oci.image.config.v1+json";
/// An uncompressed layer.
pub const LAYER: &str = "application/vnd.oci.image.layer.v1.tar";
pub const LAYER_GZIP: &str = "application/vnd.oci.image.layer.v1.tar+gzip";

const DOCKER_INDEX: &str = "application/vnd.docker.distribution.manifest.list.v2+json";
/// The starts of other media types of layers. A foreign layer becomes an ordinary one, because its URLs are not kept.
const OTHER_LAYERS: [&str; 3] = [
    "application/vnd.docker.image.rootfs.diff.tar",
    "application/vnd.docker.image.rootfs.foreign.diff.tar",
    "application/vnd.oci.image.layer.nondistributable.v1.tar",
];

/// A reference to a blob.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Descriptor {
    pub media_type: String,
    pub digest: String,
    pub size: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub platform: Option<Platform>,
}

/// The kind of machine on which an image runs.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct Platform {
    pub architecture: String,
    pub os: String,
}

/// An image for one platform.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Manifest {
    pub schema_version: u8,
    #[serde(default)]
    pub media_type: String,
    pub config: Descriptor,
    pub layers: Vec<Descriptor>,
}

/// The manifests of an image for several platforms.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq)]
pub struct Index {
    pub manifests: Vec<Descriptor>,
}

impl Descriptor {
    pub fn new(media_type: &str, digest: String, size: u64) -> Self {
        Self { media_type: media_type.to_owned(), digest, size, platform: None }
    }

    /// The descriptor of `content`.
    pub fn of(media_type: &str, content: &[u8]) -> Self {
        Self::new(media_type, digest(content), content.len() as u64)
    }

    pub fn is_index(&self) -> bool {
        [INDEX, DOCKER_INDEX].contains(&self.media_type.as_str())
    }

    /// The same blob with the OCI media type of a layer, because an OCI manifest must not list Docker's types.
    pub fn as_oci_layer(&self) -> Self {
        let compression = OTHER_LAYERS.iter().find_map(|start| self.media_type.strip_prefix(start));
        let media_type = compression.map(|suffix| LAYER.to_owned() + &suffix.replace('.', "+"));
        Self::new(media_type.as_ref().unwrap_or(&self.media_type), self.digest.clone(), self.size)
    }
}

impl Platform {
    /// The platform of this machine.
    pub fn host() -> Self {
        let architecture = match std::env::consts::ARCH {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        };
        Self { architecture: architecture.to_owned(), os: "linux".to_owned() }
    }

    /// Whether `other` is its 32-bit form, to which containerd falls back.
    fn is_wider_than(&self, other: &Platform) -> bool {
        let architectures = (self.architecture.as_str(), other.architecture.as_str());
        self.os == other.os && matches!(architectures, ("amd64", "386") | ("arm64", "arm"))
    }
}

impl Manifest {
    /// An OCI manifest. The layers may come from an image in Docker's format.
    pub fn new(config: Descriptor, layers: &[Descriptor]) -> Self {
        let layers = layers.iter().map(Descriptor::as_oci_layer).collect();
        Self { schema_version: 2, media_type: MANIFEST.to_owned(), config, layers }
    }

    /// The configuration and the layers.
    pub fn blobs(&self) -> impl Iterator<Item = &Descriptor> {
        std::iter::once(&self.config).chain(&self.layers)
    }
}

impl Index {
    /// The entries that run on `platform`, best first. An entry without a platform runs anywhere.
    pub fn candidates<'a>(
        &'a self,
        platform: &'a Platform,
    ) -> impl Iterator<Item = &'a Descriptor> {
        let exact = self.manifests.iter().filter(|m| m.platform.as_ref() == Some(platform));
        let narrower = self
            .manifests
            .iter()
            .filter(|m| m.platform.as_ref().is_some_and(|of| platform.is_wider_than(of)));
        exact.chain(narrower).chain(self.manifests.iter().filter(|m| m.platform.is_none()))
    }
}

/// The digest of `content`, as `sha256:HEX`.
pub fn digest(content: &[u8]) -> String {
    format!("sha256:{}", data_encoding::HEXLOWER.encode(&Sha256::digest(content)))
}

/// The name of the snapshot that holds the layers with these uncompressed digests; `None` if there are no layers.
pub fn chain_id(diff_ids: &[String]) -> Option<String> {
    diff_ids.iter().cloned().reduce(|parent, layer| digest(format!("{parent} {layer}").as_bytes()))
}

/// The labels with which a blob protects the blobs that it references from containerd's garbage collection.
pub fn gc_labels<'a>(children: impl IntoIterator<Item = &'a Descriptor>) -> Map {
    let label = |child: &Descriptor| {
        (format!("containerd.io/gc.ref.content.{}", child.digest), child.digest.clone())
    };
    children.into_iter().map(label).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn index_prefers_the_exact_platform_and_skips_attestations() {
        let entry = |digest, platform| json!({"mediaType": MANIFEST, "digest": digest, "size": 1, "platform": platform});
        let index = json!({"manifests": [
            entry("any", json!(null)),
            entry("attestation", json!({"os": "unknown", "architecture": "unknown"})),
            entry("32", json!({"os": "linux", "architecture": "arm", "variant": "v7"})),
            entry("386", json!({"os": "linux", "architecture": "386"})),
            entry("arm", json!({"os": "linux", "architecture": "arm64", "variant": "v8"})),
        ]});
        let index: Index = serde_json::from_value(index).unwrap();
        let arm = Platform { architecture: "arm64".into(), os: "linux".into() };
        assert_eq!(Vec::from_iter(index.candidates(&arm).map(|m| &m.digest)), ["arm", "32", "any"]);
    }

    #[test]
    fn oci_manifest_lists_no_docker_layer_types() {
        let layers = ["diff.tar", "diff.tar.gzip", "foreign.diff.tar.gzip"]
            .map(|end| Descriptor::of(&format!("application/vnd.docker.image.rootfs.{end}"), b""));
        let manifest = Manifest::new(Descriptor::of(CONFIG, b"{}"), &layers);
        assert_eq!(
            Vec::from_iter(manifest.layers.iter().map(|l| &l.media_type)),
            [LAYER, LAYER_GZIP, LAYER_GZIP]
        );
    }
}
