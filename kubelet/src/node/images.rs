//! Builds the image list of the node's status.

use k8s_openapi::api::core::v1::ContainerImage;
use rkube_cri::Image;
use std::cmp::Reverse;

/// Every watcher of Nodes receives the list, so it is capped, as upstream.
const MOST: usize = 50;
const MOST_NAMES: usize = 5;

/// The largest images with their names, digests before tags.
pub fn reported(images: &[Image]) -> Vec<ContainerImage> {
    let mut largest: Vec<&Image> = images.iter().collect();
    largest.sort_by_key(|image| (Reverse(image.size), &image.id));
    let told = |image: &Image| {
        let names = image.digests.iter().chain(&image.tags).take(MOST_NAMES).cloned();
        let size_bytes = Some(i64::try_from(image.size).unwrap_or(i64::MAX));
        ContainerImage { names: Some(names.collect()), size_bytes }
    };
    largest.into_iter().take(MOST).map(told).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_come_first_and_lists_are_short() {
        let image = |i: u64| Image {
            id: format!("sha256:{i}"),
            tags: (0..9).map(|tag| format!("host/web:{i}.{tag}")).collect(),
            digests: vec![format!("host/web@sha256:{i}")],
            size: i,
            ..Image::default()
        };
        let told = reported(&(0..60).map(image).collect::<Vec<_>>());
        assert_eq!((told.len(), told[0].size_bytes, told[49].size_bytes), (50, Some(59), Some(10)));
        let names = told[0].names.as_ref().unwrap();
        assert_eq!((names.len(), names[0].as_str()), (5, "host/web@sha256:59"));
    }
}
