//! Downloads the manifest of `-f https://…`.

use http::{Request, Response, Uri, header::LOCATION};
use http_body_util::{BodyExt, Limited};
use kube::client::Body;
use rkube_client::{Protocol, Route, chain};
use rkube_transport::http::resolve_location;

/// The same limit as upstream. GitHub release files need one or two redirects.
const MAX_REDIRECTS: usize = 10;

/// Downloads a URL, following redirects. Fails if the body exceeds `max_bytes`.
pub async fn fetch(url: &str, max_bytes: usize) -> Result<Vec<u8>, String> {
    let mut uri: Uri = url.parse().map_err(|e| format!("{e}"))?;
    for _ in 0..=MAX_REDIRECTS {
        let response = get(&uri).await?;
        let status = response.status();
        if let Some(next) = response.headers().get(LOCATION)
            && status.is_redirection()
        {
            let to = next.to_str().map_err(|e| e.to_string())?;
            uri = resolve_location(&uri, to).map_err(|e| format!("redirected to {to:?}: {e}"))?;
            continue;
        }
        if !status.is_success() {
            return Err(format!("server reported {status}, status code={}", status.as_u16()));
        }
        let body = Limited::new(response.into_body(), max_bytes).collect().await;
        return Ok(body.map_err(|e| e.to_string())?.to_bytes().into());
    }
    Err(format!("stopped after {MAX_REDIRECTS} redirects"))
}

async fn get(uri: &Uri) -> Result<Response<Body>, String> {
    let root = format!("{}://{}", uri.scheme_str().unwrap_or("https"), host(uri));
    let mut config = kube::Config::new(root.parse().map_err(|e| format!("{e}"))?);
    config.default_retry = false;
    let client =
        rkube_client::connect(config, Route::External, Protocol::Http1).map_err(|e| chain(&e))?;
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let request = Request::get(path).body(Body::empty()).map_err(|e| e.to_string())?;
    client.send(request).await.map_err(|e| chain(&e))
}

fn host(uri: &Uri) -> &str {
    uri.authority().map_or("", |authority| authority.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_redirects_are_resolved() {
        let from: Uri = "https://a:8443/x/y.yaml?z=1".parse().unwrap();
        for (to, expected) in [
            ("http://b/c.yaml", "http://b/c.yaml"),
            ("//b/c.yaml", "https://b/c.yaml"),
            ("/c.yaml?d=2", "https://a:8443/c.yaml?d=2"),
            ("c.yaml", "https://a:8443/x/c.yaml"),
        ] {
            assert_eq!(resolve_location(&from, to).unwrap().to_string(), expected);
        }
        assert!(resolve_location(&from, "http://a b/").is_err());
    }
}
