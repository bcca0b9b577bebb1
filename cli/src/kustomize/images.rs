//! `images`: overrides the image name, tag or digest in all containers.

use crate::kustomize::kustomization::Kustomization;
use crate::kustomize::resource::Res;
use serde_json::Value;

pub fn run(k: &Kustomization, all: &mut [Res]) {
    for change in k.list("images") {
        for res in all.iter_mut() {
            walk(&mut res.object, change);
        }
    }
}

fn walk(value: &mut Value, change: &Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|i| walk(i, change)),
        Value::Object(map) => {
            for (key, inner) in map {
                if matches!(key.as_str(), "containers" | "initContainers")
                    && let Value::Array(containers) = inner
                {
                    for container in containers.iter_mut() {
                        if let Some(new) =
                            container["image"].as_str().and_then(|i| changed(i, change))
                        {
                            container["image"] = new.into();
                        }
                    }
                }
                walk(inner, change);
            }
        }
        _ => {}
    }
}

/// Applies `change` to an image reference. Returns `None` if the change targets another image.
fn changed(image: &str, change: &Value) -> Option<String> {
    let text = |field: &str| change[field].as_str().map(str::to_owned);
    let (name, tag, digest) = split_image(image);
    if change["name"].as_str() != Some(name) {
        return None;
    }
    let new_tag = match &change["newTag"] {
        Value::Null => None,
        Value::String(tag) => Some(tag.clone()),
        other => Some(other.to_string()),
    };
    let new_name = text("newName").filter(|n| !n.is_empty()).unwrap_or_else(|| name.to_owned());
    let suffix = text("tagSuffix").unwrap_or_default();
    let digest = match (text("digest").filter(|d| !d.is_empty()), &new_tag) {
        (Some(new), _) => Some(new),
        (None, Some(_)) => None,
        (None, None) => digest.map(str::to_owned),
    };
    let tag = match (text("digest").filter(|d| !d.is_empty()), new_tag) {
        (Some(_), tag) => tag,
        (None, Some(tag)) => Some(tag),
        (None, None) => tag.map(|t| format!("{t}{suffix}")),
    };
    let tag = tag.map(|t| format!(":{t}")).unwrap_or_default();
    let digest = digest.map(|d| format!("@{d}")).unwrap_or_default();
    Some(format!("{new_name}{tag}{digest}"))
}

/// Splits an image reference into name, tag and digest. A registry port is not a tag.
fn split_image(image: &str) -> (&str, Option<&str>, Option<&str>) {
    let (image, digest) = image.split_once('@').map_or((image, None), |(i, d)| (i, Some(d)));
    let slash = image.rfind('/').map_or(0, |at| at + 1);
    match image[slash..].find(':') {
        Some(colon) => (&image[..slash + colon], Some(&image[slash + colon + 1..]), digest),
        None => (image, None, digest),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn image_override_applies_only_to_the_matching_name() {
        for (image, change, want) in [
            ("nginx:1", json!({"name": "nginx", "newTag": "2"}), Some("nginx:2")),
            ("nginx", json!({"name": "nginx", "newName": "my/n"}), Some("my/n")),
            (
                "r:5000/a:1",
                json!({"name": "r:5000/a", "digest": "sha256:0"}),
                Some("r:5000/a@sha256:0"),
            ),
            ("a@sha256:1", json!({"name": "a", "newTag": "v1"}), Some("a:v1")),
            ("other:1", json!({"name": "nginx", "newTag": "2"}), None),
        ] {
            assert_eq!(changed(image, &change).as_deref(), want, "{image}");
        }
    }
}
