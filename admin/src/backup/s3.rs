//! The four S3 calls that backups need, with Signature Version 4. An S3 client from crates.io would add thirty crates.

use anyhow::{Context, Result, ensure};
use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Method, Request, StatusCode, Uri};
use jiff::Timestamp;
use rkube_api::hex;
use rkube_api::uri::escape;
use rkube_client::{Protocol, Route};
use sha2::{Digest, Sha256};
use std::time::Duration;

/// The timeout for one call, including both bodies.
const CALL_TIMEOUT: Duration = Duration::from_secs(1800);
/// The delays before the repetitions of a call.
const RETRY_DELAYS: [Duration; 3] =
    [Duration::from_millis(100), Duration::from_millis(500), Duration::from_secs(2)];
/// The responses that a store sends in normal operation. The client itself repeats 429, 503 and 504.
const TRANSIENT: [StatusCode; 3] =
    [StatusCode::REQUEST_TIMEOUT, StatusCode::INTERNAL_SERVER_ERROR, StatusCode::BAD_GATEWAY];

/// A key prefix in a bucket, with path-style addressing.
#[derive(Clone)]
pub struct Bucket {
    /// The URL as configured.
    pub url: String,
    origin: Uri,
    host: String,
    name: String,
    /// Empty, or ends with a slash.
    prefix: String,
    region: String,
    key_id: String,
    secret: String,
    session: Option<String>,
}

impl Bucket {
    /// Parses `https://HOST/BUCKET/PREFIX` and reads the credentials from the environment.
    pub fn new(url: &str, variable: impl Fn(&str) -> Option<String>) -> Result<Self> {
        let form = "invalid bucket URL: expected https://HOST/BUCKET/PREFIX, using only letters, digits and -._";
        let url = url.trim_end_matches('/');
        let (scheme, rest) = url.split_once("://").context(form)?;
        let (host, path) = rest.split_once('/').context(form)?;
        let is_plain = path.split('/').all(|part| !part.is_empty() && escape(part) == part);
        ensure!(matches!(scheme, "https" | "http") && is_plain, form);
        let (name, prefix) = path
            .split_once('/')
            .map_or((path, String::new()), |(name, prefix)| (name, format!("{prefix}/")));
        let needed = |name: &str| variable(name).with_context(|| format!("{name} is not set"));
        Ok(Bucket {
            url: url.into(),
            origin: format!("{scheme}://{host}").parse().context(form)?,
            host: host.into(),
            name: name.into(),
            prefix,
            region: variable("AWS_REGION").unwrap_or_else(|| "us-east-1".into()),
            key_id: needed("AWS_ACCESS_KEY_ID")?,
            secret: needed("AWS_SECRET_ACCESS_KEY")?,
            session: variable("AWS_SESSION_TOKEN"),
        })
    }

    /// `path` must need no escaping.
    pub fn child(&self, path: &str) -> Self {
        let url = format!("{}/{path}", self.url);
        Bucket { url, prefix: format!("{}{path}/", self.prefix), ..self.clone() }
    }

    /// Puts, gets or deletes an object under the prefix.
    pub async fn object(&self, method: Method, name: &str, body: Vec<u8>) -> Result<Vec<u8>> {
        self.call(method, &format!("/{}/{}{}", self.name, self.prefix, escape(name)), body).await
    }

    /// Lists the objects and directories under the prefix.
    pub async fn list(&self) -> Result<Vec<String>> {
        let mut names = Vec::new();
        let mut continuation = String::new();
        loop {
            let target = format!(
                "/{}?{continuation}delimiter=%2F&list-type=2&prefix={}",
                self.name,
                escape(&self.prefix)
            );
            let page = String::from_utf8(self.call(Method::GET, &target, Vec::new()).await?)?;
            names.extend(
                elements(&page, "Key")
                    .chain(
                        elements(&page, "Prefix")
                            .map(|dir| dir.trim_end_matches('/'))
                            .filter(|dir| !dir.is_empty()),
                    )
                    .filter_map(|key| key.strip_prefix(&self.prefix))
                    .map(String::from),
            );
            let token = elements(&page, "NextContinuationToken").find(|token| !token.is_empty());
            let Some(token) = token else { return Ok(names) };
            continuation = format!("continuation-token={}&", escape(token));
        }
    }

    /// All calls are idempotent, so one is repeated after a lost connection or a [transient](TRANSIENT) response.
    async fn call(&self, method: Method, target: &str, body: Vec<u8>) -> Result<Vec<u8>> {
        let body = Bytes::from(body);
        let mut delays = RETRY_DELAYS.into_iter();
        let (status, body) = loop {
            let request = self.signed(method.clone(), target, body.clone(), Timestamp::now())?;
            let response = tokio::time::timeout(CALL_TIMEOUT, self.send(request)).await?;
            let is_final = response.as_ref().is_ok_and(|(status, _)| !TRANSIENT.contains(status));
            match delays.next() {
                Some(delay) if !is_final => tokio::time::sleep(delay).await,
                _ => break response?,
            }
        };
        ensure!(
            status.is_success(),
            "the object store responded with {status}: {}",
            elements(&String::from_utf8_lossy(&body), "Message").next().unwrap_or_default()
        );
        Ok(body.into())
    }

    async fn send(&self, request: Request<Bytes>) -> Result<(StatusCode, Bytes)> {
        let config = kube::Config::new(self.origin.clone());
        let client = rkube_client::connect(config, Route::External, Protocol::Http1)?;
        let response = client.send(request.map(Into::into)).await?;
        Ok((response.status(), response.into_body().collect_bytes().await?))
    }

    /// Signs a request. `target` must be canonical: escaped, and with a sorted query.
    fn signed(
        &self,
        method: Method,
        target: &str,
        body: Bytes,
        now: Timestamp,
    ) -> Result<Request<Bytes>> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let time = now.strftime("%Y%m%dT%H%M%SZ").to_string();
        let payload = hex(&Sha256::digest(&body));
        // Buckets with Object Lock require a checksum, and not all object stores support `x-amz-checksum-*`.
        let md5 = (method == Method::PUT)
            .then(|| STANDARD.encode(<md5::Md5 as md5::Digest>::digest(&body)));
        let mut headers = Vec::from_iter(md5.as_ref().map(|md5| ("content-md5", md5)));
        headers.extend([
            ("host", &self.host),
            ("x-amz-content-sha256", &payload),
            ("x-amz-date", &time),
        ]);
        headers.extend(self.session.as_ref().map(|token| ("x-amz-security-token", token)));
        let lines: String =
            headers.iter().map(|(name, value)| format!("{name}:{value}\n")).collect();
        let names = headers.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(";");
        let canonical = format!("{method}\n{path}\n{query}\n{lines}\n{names}\n{payload}");
        let scope = format!("{}/{}/s3/aws4_request", now.strftime("%Y%m%d"), self.region);
        let text =
            format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", hex(&Sha256::digest(canonical)));
        let sign = |key: Vec<u8>, part: &str| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes()).as_ref().to_vec()
        };
        let key = scope.split('/').fold(format!("AWS4{}", self.secret).into_bytes(), sign);
        let authorization = format!(
            "AWS4-HMAC-SHA256 Credential={}/{scope}, SignedHeaders={names}, Signature={}",
            self.key_id,
            hex(&sign(key, &text))
        );
        let request =
            Request::builder().method(method).uri(target).header("authorization", authorization);
        Ok(headers
            .into_iter()
            .fold(request, |request, (name, value)| request.header(name, value))
            .body(body)?)
    }
}

/// Returns the text of each element called `name` that has no attributes and no children.
fn elements<'a>(xml: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    xml.split('<').filter_map(move |piece| piece.strip_prefix(name)?.strip_prefix('>'))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    fn bucket(url: &str) -> Result<Bucket> {
        Bucket::new(url, |name| Some(name.to_lowercase()))
    }

    #[test]
    fn signature_matches_botocore() {
        let now = "2026-01-02T03:04:05Z".parse().unwrap();
        let bucket = bucket("https://s3.example:9000/b/f/").unwrap();
        let request = bucket.signed(Method::PUT, "/b/f/x?a=%2F&b=", "body".into(), now).unwrap();
        assert_eq!(request.headers()["content-md5"], "hBotaJrYa9FhFEdFPCLG/A==");
        let authorization = request.headers()["authorization"].to_str().unwrap();
        assert!(
            authorization.ends_with(
                "Signature=d4d6e796282f7f4c96cee841cbfbfe22a3b9927d16de9bc9ff909d0c970783c1"
            ),
            "{authorization}"
        );
    }

    /// Gets an object from a store that sends these responses in turn. An empty one closes the connection.
    async fn get_after(statuses: &'static [&'static str]) -> Result<Vec<u8>> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/bucket", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            for status in statuses {
                let (mut stream, _) = listener.accept().unwrap();
                BufReader::new(&stream).lines().find(|line| line.as_ref().unwrap().is_empty());
                if !status.is_empty() {
                    write!(stream, "HTTP/1.1 {status}\r\ncontent-length: 4\r\n\r\ndata").unwrap();
                }
            }
        });
        bucket(&url).unwrap().object(Method::GET, "name", Vec::new()).await
    }

    #[tokio::test]
    async fn only_transient_failures_are_repeated() {
        assert_eq!(get_after(&["500 Error", "", "200 OK"]).await.unwrap(), b"data");
        let error = get_after(&["502 Error", "403 Forbidden"]).await.unwrap_err();
        assert!(error.to_string().contains("403"), "{error}");
    }

    #[test]
    fn invalid_urls_are_rejected_with_the_expected_format() {
        for url in
            ["s3://b/f", "https://s3.example", "https://s3.example/b/a b", "https://s3.example//f"]
        {
            assert!(bucket(url).err().unwrap().to_string().contains("HOST/BUCKET"), "{url}");
        }
    }
}
