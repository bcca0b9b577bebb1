//! Parses and normalizes image names.

/// The registry of the names that rkube itself assigns. No such server exists.
const OWN_REGISTRY: &str = "rkube.local";

/// The repository under which a node keeps its copies of shared images.
pub const COPY_REPOSITORY: &str = "rkube.local/shared";

/// The built-in image whose only process waits.
pub const PAUSE_IMAGE: &str = "rkube.local/pause:1";

/// The limit of registries for the length of a repository's name.
const MAX_REPOSITORY_BYTES: usize = 255;

/// Strips the tag and the digest from an image name.
pub fn repository(image: &str) -> &str {
    let name = image.split('@').next().unwrap_or(image);
    name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(name, |(name, _)| name)
}

/// The registry and the path of a repository. A name without a registry belongs to Docker Hub.
pub fn registry_and_path(repository: &str) -> (&str, &str) {
    match repository.split_once('/') {
        Some((first, path)) if first.contains(['.', ':']) || first == "localhost" => (first, path),
        _ => ("docker.io", repository),
    }
}

/// The registry of an image, with its port.
pub fn registry(image: &str) -> &str {
    match registry_and_path(repository(image)).0 {
        "index.docker.io" => "docker.io",
        registry => registry,
    }
}

/// Whether a name has the host of a registry. Without one, it may mean either Docker Hub or a local build.
pub fn names_registry(image: &str) -> bool {
    !["docker.io", "localhost", "rkube.local"].contains(&registry(image))
}

/// Whether the text has the form `HOST[:PORT]`.
pub fn is_registry(text: &str) -> bool {
    let is_host_byte = |byte: u8| byte.is_ascii_alphanumeric() || b".-:[]".contains(&byte);
    text.bytes().all(is_host_byte) && !text.trim_matches('.').is_empty()
}

/// The digest in an image name.
pub fn digest_of(image: &str) -> Option<&str> {
    image.split_once('@').map(|(_, digest)| digest)
}

/// Whether the text is `sha256:` and 64 lowercase hexadecimal digits.
pub fn is_digest(text: &str) -> bool {
    let is_hex = |hex: &str| hex.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    text.strip_prefix("sha256:").is_some_and(|hex| hex.len() == 64 && is_hex(hex))
}

/// Whether a name has the form `[registry[:port]/]path[:tag][@digest]`.
pub fn is_valid(image: &str) -> bool {
    let (name, digest) = image.split_once('@').map_or((image, None), |(n, d)| (n, Some(d)));
    let (path, tag) = match name.rsplit_once(':') {
        Some((path, tag)) if !tag.contains('/') => (path, Some(tag)),
        _ => (name, None),
    };
    let parts: Vec<&str> = path.split('/').collect();
    let is_host = parts.len() > 1
        && (parts[0].contains(['.', ':'])
            || parts[0] == "localhost"
            || parts[0].chars().any(char::is_uppercase));
    let rest = if is_host { &parts[1..] } else { &parts[..] };
    let is_part = |part: &&str| {
        let edges = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
        part.starts_with(edges)
            && part.ends_with(edges)
            && part.chars().all(|c| edges(c) || "._-".contains(c))
    };
    let is_tag = |tag: &str| {
        let word = |c: char| c.is_ascii_alphanumeric() || c == '_';
        tag.len() <= 128
            && tag.starts_with(word)
            && tag.chars().all(|c| word(c) || ".-".contains(c))
    };
    !rest.is_empty()
        && rest.iter().all(is_part)
        && tag.is_none_or(is_tag)
        && digest.is_none_or(|d| d.split_once(':').is_some_and(|(_, hex)| hex.len() >= 32))
}

/// Fully qualifies an image name with a registry and either a tag or a digest.
pub fn qualified(name: &str) -> String {
    let repository = repository(name);
    let version = match (name.find('@'), &name[repository.len()..]) {
        (Some(at), _) => &name[at..],
        (None, "") => ":latest",
        (None, tag) => tag,
    };
    let registry = registry(name);
    let path = registry_and_path(repository).1;
    let library = if registry == "docker.io" && !path.contains('/') { "library/" } else { "" };
    format!("{registry}/{library}{path}{version}")
}

/// Checks a name for a built image, and returns it fully qualified.
///
/// # Errors
/// Says why an image cannot have that name.
pub fn check_tag(tag: &str) -> Result<String, String> {
    let name = qualified(tag);
    let why = if !is_valid(tag) || !is_registry(registry(tag)) {
        "expected [REGISTRY/]NAME[:TAG] with a lowercase name"
    } else if digest_of(tag).is_some() {
        "a tag cannot have a digest"
    } else if registry(tag) == OWN_REGISTRY {
        "the registry rkube.local is reserved"
    } else if repository(&name).len() > MAX_REPOSITORY_BYTES {
        "the name is longer than 255 characters"
    } else {
        return Ok(name);
    };
    Err(format!("invalid tag {tag:?}: {why}"))
}

/// The name under which a node keeps its copy of a shared image.
pub fn copy_name(digest: &str) -> String {
    format!("{COPY_REPOSITORY}@{digest}")
}

/// The reference with which a pod runs exactly this shared image. The last part of `name` only helps readers.
pub fn pod_reference(name: Option<impl AsRef<str>>, digest: &str) -> String {
    let last = name.as_ref().and_then(|name| repository(name.as_ref()).rsplit('/').next());
    format!("{OWN_REGISTRY}/{}@{digest}", last.unwrap_or("build"))
}

/// Whether a name has the form of a [`pod_reference`], which no registry can resolve.
pub fn is_shared_reference(image: &str) -> bool {
    registry(image) == OWN_REGISTRY && digest_of(image).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_names_are_validated() {
        let good = [
            "busybox",
            "a/b/c:1",
            "localhost:5000/x/y:v1.2-3",
            "host.x/a_b",
            "x@sha256:0123456789abcdef0123456789abcdef",
        ];
        let bad = ["", "Busybox", "a//b", ":tag", "x:", "x:a b", "-x", "http://x/y"];
        assert_eq!(good.iter().filter(|i| !is_valid(i)).collect::<Vec<_>>(), Vec::<&&str>::new());
        assert_eq!(bad.iter().filter(|i| is_valid(i)).collect::<Vec<_>>(), Vec::<&&str>::new());
    }

    #[test]
    fn tags_are_qualified_or_rejected() {
        assert_eq!(check_tag("app").unwrap(), "docker.io/library/app:latest");
        assert_eq!(check_tag("index.docker.io/me/app:1").unwrap(), "docker.io/me/app:1");
        assert_eq!(check_tag("[::1]:5000/app").unwrap(), "[::1]:5000/app:latest");
        let pinned = format!("app@sha256:{}", "0".repeat(64));
        let long = "a".repeat(255);
        for tag in ["App", "a b.c/app", "rkube.local/pause:1", &pinned, &long] {
            check_tag(tag).unwrap_err();
        }
    }

    #[test]
    fn pod_reference_is_the_same_for_all_forms_of_a_name() {
        for name in ["app", "app:1", "docker.io/library/app:1", "rkube.local/app@sha256:0"] {
            assert_eq!(pod_reference(Some(name), "sha256:0"), "rkube.local/app@sha256:0");
        }
        assert!(is_shared_reference(&pod_reference(None::<&str>, "sha256:0")));
        assert!(!is_shared_reference("rkube.local/pause:1"));
    }
}
