//! Builds the image list of the node's status.

use k8s_openapi::api::core::v1::ContainerImage;
use rkube_cri::Image;
use std::cmp::Reverse;

/// Every watcher of Nodes receives the list, so it is capped, as upstream.
const MAX_IMAGES: usize = 50;
const MAX_NAMES: usize = 5;

/// The largest images with their names, digests before tags.
pub fn reported(images: &[Image]) -> Vec<ContainerImage> {
    let mut largest: Vec<&Image> = images.iter().collect();
    largest.sort_by_key(|image| (Reverse(image.size), &image.id));
    let to_status = |image: &Image| {
        let names = image.digests.iter().chain(&image.tags).take(MAX_NAMES).cloned();
        let size_bytes = Some(i64::try_from(image.size).unwrap_or(i64::MAX));
        ContainerImage { names: Some(names.collect()), size_bytes }
    };
    largest.into_iter().take(MAX_IMAGES).map(to_status).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn largest_images_come_first_and_lists_are_capped() {
        let image = |i: u64| Image {
            id: format!("sha256:{i}"),
            tags: (0..9).map(|tag| format!("host/web:{i}.{tag}")).collect(),
            digests: vec![format!("host/web@sha256:{i}")],
            size: i,
            ..Image::default()
        };
        let listed = reported(&(0..60).map(image).collect::<Vec<_>>());
        assert_eq!(
            (listed.len(), listed[0].size_bytes, listed[49].size_bytes),
            (50, Some(59), Some(10))
        );
        let names = listed[0].names.as_ref().unwrap();
        assert_eq!((names.len(), names[0].as_str()), (5, "host/web@sha256:59"));
    }
}
