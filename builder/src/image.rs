//! The layers of a stage, and the configuration file of the resulting image.

use crate::cache::StepResult;
use anyhow::{Result, ensure};
use rkube_cri::oci::{self, Descriptor};
use rkube_cri::store::PlatformImage;
use rkube_dockerfile::{History, Image};
use serde::{Deserialize, Serialize};

/// A root file system: a base image and the steps that were applied to it.
#[derive(Clone, Debug, Default)]
pub struct Layers {
    /// What the cache key of the next step includes. Unlike the chain ID, it also covers steps that changed no file.
    pub digest: String,
    pub blobs: Vec<Descriptor>,
    /// The digests of the uncompressed blobs.
    diff_ids: Vec<String>,
    /// The name of the snapshot; `None` without layers.
    pub chain_id: Option<String>,
    /// When the base image was created.
    created: Option<String>,
    /// For each step, the result of each of its parts.
    steps: Vec<Vec<StepResult>>,
}

/// The fields of a configuration file that the front end leaves out.
#[derive(Deserialize, Serialize)]
struct Config {
    #[serde(skip_serializing_if = "Option::is_none")]
    created: Option<String>,
    rootfs: RootFs,
}

#[derive(Deserialize, Serialize)]
struct RootFs {
    #[serde(default)]
    r#type: String,
    diff_ids: Option<Vec<String>>,
}

impl Layers {
    pub fn of_image(image: &PlatformImage) -> Result<Self> {
        let Config { created, rootfs } = serde_json::from_slice(&image.config)?;
        let blobs = image.manifest.layers.clone();
        let diff_ids = rootfs.diff_ids.unwrap_or_default();
        ensure!(
            blobs.len() == diff_ids.len(),
            "the manifest and the configuration list different layers"
        );
        let chain_id = oci::chain_id(&diff_ids);
        let digest = chain_id.clone().unwrap_or_default();
        Ok(Self { digest, blobs, diff_ids, chain_id, created, steps: Vec::new() })
    }

    /// Applies the result of a step, or that of a further part of the last step.
    pub fn push(&mut self, record: StepResult, is_further_part: bool) {
        if let Some(layer) = &record.layer {
            self.blobs.push(layer.blob.clone());
            self.diff_ids.push(layer.blob.digest.clone());
            let chain = self.chain_id.take().into_iter().chain([layer.blob.digest.clone()]);
            self.chain_id = oci::chain_id(&Vec::from_iter(chain));
        }
        self.digest.clone_from(&record.digest);
        match self.steps.last_mut() {
            Some(parts) if is_further_part => parts.push(record),
            _ => self.steps.push(vec![record]),
        }
    }

    /// Completes the configuration of a stage. Its times come from the cache, which keeps the digest stable.
    pub fn config(&self, mut image: Image) -> Result<serde_json::Value> {
        let history = image.history.iter().enumerate().rev();
        let with_layer = history.filter_map(|(at, entry)| (!entry.empty_layer).then_some(at));
        for (at, parts) in Vec::from_iter(with_layer.zip(self.steps.iter().rev())) {
            let entry = image.history[at].clone();
            let of_part = |part: &StepResult| History {
                created: Some(part.created.clone()),
                empty_layer: part.layer.is_none(),
                ..entry.clone()
            };
            image.history.splice(at..=at, parts.iter().map(of_part));
        }
        let mut created = self.created.clone();
        for entry in &mut image.history {
            created = entry.created.take().or(created);
            entry.created.clone_from(&created);
        }
        // Some base images have no history, but registries and Docker expect an entry for each layer.
        let described = image.history.iter().filter(|entry| !entry.empty_layer).count();
        image.history.splice(..0, (described..self.blobs.len()).map(|_| History::default()));

        #[derive(Serialize)]
        struct Document {
            #[serde(flatten)]
            image: Image,
            #[serde(flatten)]
            config: Config,
        }
        let rootfs = RootFs { r#type: "layers".into(), diff_ids: Some(self.diff_ids.clone()) };
        Ok(serde_json::to_value(Document { image, config: Config { created, rootfs } })?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::Layer;
    use serde_json::json;

    #[test]
    fn history_has_one_entry_for_each_layer() {
        let blob = |text: &str| Descriptor::of(oci::LAYER, text.as_bytes());
        let config = json!({"created": "0", "rootfs": {"diff_ids": [blob("base").digest]}});
        let manifest = oci::Manifest::new(blob(""), &[blob("base")]);
        let base =
            PlatformImage { descriptor: blob(""), manifest, config: config.to_string().into() };
        let mut layers = Layers::of_image(&base).unwrap();
        for (created, blob, is_further_part) in
            [("0", Some(blob("step")), false), ("1", Some(blob("part")), true), ("2", None, false)]
        {
            let layer = blob.map(|blob| Layer { blob, lease: String::new(), bytes: 0 });
            layers.push(
                StepResult { digest: String::new(), created: created.into(), layer },
                is_further_part,
            );
        }
        let history = json!([{"created_by": "COPY"}, {"created_by": "ENV", "empty_layer": true}, {"created_by": "RUN"}]);
        let config =
            layers.config(serde_json::from_value(json!({"history": history})).unwrap()).unwrap();
        let history = json!([
            {},
            {"created": "0", "created_by": "COPY"},
            {"created": "1", "created_by": "COPY"},
            {"created": "1", "created_by": "ENV", "empty_layer": true},
            {"created": "2", "created_by": "RUN", "empty_layer": true},
        ]);
        assert_eq!((&config["history"], &config["created"]), (&history, &json!("2")));
        let diff_ids = ["base", "step", "part"].map(|text| blob(text).digest);
        assert_eq!(config["rootfs"], json!({"type": "layers", "diff_ids": diff_ids}));
        assert_eq!(layers.chain_id, oci::chain_id(&diff_ids));
    }
}
