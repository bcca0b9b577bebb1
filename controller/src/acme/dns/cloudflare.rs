//! Changes records through version 4 of Cloudflare's API.

use super::{TTL_SECONDS, TxtRecord, foreign_zone, invalid_secret};
use anyhow::{Context as _, Result};
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::Full;
use rkube_api::extensions::acme::{Cause, Problem};
use rkube_api::object::{list, text};
use rkube_api::uri::escape;
use rkube_transport::tls::{self, Verifier};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

const API: &str = "https://api.cloudflare.com/client/v4";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The error code that comes with the status 400 for a token of the wrong form.
const INVALID_HEADERS: i64 = 6003;

#[derive(Clone)]
pub struct Cloudflare {
    url: String,
    authorization: HeaderValue,
}

impl Cloudflare {
    pub fn new(token: &str) -> Result<Self, Problem> {
        let authorization = format!("Bearer {token}").parse();
        let authorization =
            authorization.map_err(|_| invalid_secret("has an invalid cloudflare-token"))?;
        Ok(Cloudflare { url: API.into(), authorization })
    }

    pub async fn add(&self, record: &TxtRecord) -> Result<(), Problem> {
        let collection = self.collection(record).await?;
        if self.ids(&collection, record).await?.is_empty() {
            let content = format!("\"{}\"", record.value);
            let body =
                json!({"type": "TXT", "name": record.name, "content": content, "ttl": TTL_SECONDS});
            self.call(Method::POST, &collection, Some(body)).await?;
        }
        Ok(())
    }

    pub async fn remove(&self, record: &TxtRecord) -> Result<(), Problem> {
        let collection = self.collection(record).await?;
        for id in self.ids(&collection, record).await? {
            self.call(Method::DELETE, &format!("{collection}/{}", escape(&id)), None).await?;
        }
        Ok(())
    }

    /// The path of the records of a record's zone.
    async fn collection(&self, record: &TxtRecord) -> Result<String, Problem> {
        let zones =
            self.call(Method::GET, &format!("/zones?name={}", escape(&record.zone)), None).await?;
        let id =
            zones[0]["id"].as_str().ok_or_else(|| foreign_zone(record, "the Cloudflare token"))?;
        Ok(format!("/zones/{}/dns_records", escape(id)))
    }

    /// The IDs of the existing records with the same name and value.
    async fn ids(&self, collection: &str, record: &TxtRecord) -> Result<Vec<String>, Problem> {
        let path = format!("{collection}?type=TXT&name={}", escape(&record.name));
        let existing = self.call(Method::GET, &path, None).await?;
        let equal = list(&existing)
            .iter()
            .filter(|other| text(&other["content"]).trim_matches('"') == record.value);
        Ok(equal.map(|other| text(&other["id"]).to_owned()).collect())
    }

    /// Returns the field `result` of the response.
    async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<Value, Problem> {
        let response = tokio::time::timeout(REQUEST_TIMEOUT, self.send(method, path, body)).await;
        let response = response.context("timed out").flatten();
        let response = response
            .map_err(|error| Cause::Other.with(format!("failed to reach Cloudflare: {error:#}")))?;
        let status = response.status();
        let mut envelope: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        if status.is_success() && envelope["success"] == true {
            return Ok(envelope["result"].take());
        }
        let error = &envelope["errors"][0];
        let report = format!(
            "{:.200} ({status})",
            error["message"].as_str().unwrap_or("an unexpected response")
        );
        let is_denied = matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)
            || error["code"] == INVALID_HEADERS;
        Err(if is_denied {
            Cause::DnsCredentials.with(format!("Cloudflare rejects the token: {report}"))
        } else {
            Cause::Other.with(format!("Cloudflare reports: {report}"))
        })
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<Response<Bytes>> {
        let body = Bytes::from(body.map(|body| body.to_string()).unwrap_or_default());
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.url))
            .header(AUTHORIZATION, &self.authorization)
            .header(CONTENT_TYPE, "application/json")
            .body(Full::new(body))?;
        let config = || Arc::new(tls::client(Verifier::system()).with_no_client_auth());
        let stream = rkube_transport::http::connect(&mut request, config).await;
        rkube_transport::http::exchange(stream.map_err(anyhow::Error::from_boxed)?, request).await
    }
}

/// The mock follows the API's documentation. No test reaches Cloudflare.
#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;
    use hyper::body::Incoming;
    use hyper::server::conn::http1;
    use hyper::service::service_fn;
    use hyper_util::rt::TokioIo;
    use parking_lot::Mutex;
    use std::collections::BTreeMap;
    use tokio::net::TcpListener;

    const RECORDS: &str = "/zones/z1/dns_records";

    /// The content of each record, by its ID.
    type Zone = Arc<Mutex<BTreeMap<String, Value>>>;

    fn respond(zone: &Zone, request: &Request<Bytes>) -> (u16, Value) {
        let failure = |status, code, message| {
            (status, json!({"success": false, "errors": [{"code": code, "message": message}]}))
        };
        if request.headers()[AUTHORIZATION] != "Bearer right" {
            return failure(403, 9109, "Invalid access token");
        }
        let mut records = zone.lock();
        let result = match (request.method().as_str(), request.uri().path(), request.uri().query())
        {
            ("GET", "/zones", Some("name=shop.example")) => json!([{"id": "z1"}]),
            ("GET", "/zones", _) => json!([]),
            ("GET", RECORDS, Some("type=TXT&name=_acme-challenge.shop.example")) => {
                records.iter().map(|(id, content)| json!({"id": id, "content": content})).collect()
            }
            ("POST", RECORDS, None) => {
                let new: Value = serde_json::from_slice(request.body()).unwrap();
                assert_eq!([&new["type"], &new["name"]], ["TXT", "_acme-challenge.shop.example"]);
                if records.values().any(|content| *content == new["content"]) {
                    return failure(400, 81058, "An identical record already exists.");
                }
                let id = format!("r{}", records.len());
                records.insert(id, new["content"].clone());
                new
            }
            ("DELETE", path, None) => records.remove(&path[RECORDS.len() + 1..]).unwrap(),
            _ => return failure(404, 7003, "Could not route"),
        };
        (200, json!({"success": true, "errors": [], "result": result}))
    }

    async fn mock(zone: Zone) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let service = service_fn(move |request: Request<Incoming>| {
            let zone = zone.clone();
            async move {
                let (head, body) = request.into_parts();
                let request = Request::from_parts(head, body.collect().await.unwrap().to_bytes());
                let (status, envelope) = respond(&zone, &request);
                Response::builder().status(status).body(envelope.to_string())
            }
        });
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(
                    http1::Builder::new().serve_connection(TokioIo::new(stream), service.clone()),
                );
            }
        });
        url
    }

    #[tokio::test]
    async fn records_are_changed_by_value_and_failures_have_their_cause() {
        let zone = Zone::default();
        let url = mock(zone.clone()).await;
        let api = |token| Cloudflare { url: url.clone(), ..Cloudflare::new(token).unwrap() };
        let record = |value: &str| TxtRecord {
            zone: "shop.example".into(),
            name: "_acme-challenge.shop.example".into(),
            value: value.into(),
        };
        for value in ["apex", "wildcard", "apex"] {
            api("right").add(&record(value)).await.unwrap();
        }
        for _ in 0..2 {
            api("right").remove(&record("apex")).await.unwrap();
        }
        assert_eq!(Vec::from_iter(zone.lock().values().cloned()), ["\"wildcard\""]);

        let denial = api("wrong").add(&record("apex")).await.unwrap_err();
        assert_eq!(denial.cause, Cause::DnsCredentials);
        assert!(denial.message.contains("Invalid access token"), "{denial}");
        let elsewhere = TxtRecord { zone: "other.example".into(), ..record("apex") };
        assert_eq!(api("right").add(&elsewhere).await.unwrap_err().cause, Cause::DnsZone);
    }
}
