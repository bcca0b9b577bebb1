//! Changes records through dynamic updates (RFC 2136) that are signed with TSIG (RFC 8945).

use super::messages::{begin, over_tcp, parse_name};
use super::{TTL_SECONDS, TxtRecord, foreign_zone, invalid_secret, value};
use anyhow::Result;
use base64::{Engine, engine::general_purpose::STANDARD};
use domain::base::Rtype;
use domain::base::iana::{Class, Opcode, Rcode};
use domain::rdata::Txt;
use domain::rdata::tsig::Time48;
use domain::tsig::{ClientTransaction, Key, ValidationError};
use k8s_openapi::api::core::v1::Secret;
use rkube_api::extensions::acme::{Cause, DNS_PORT, Problem, name_server};

/// The keys of the Secret.
pub const KEYS: [&str; 4] = [SERVER, KEY_NAME, KEY_SECRET, ALGORITHM];
const SERVER: &str = "server";
const KEY_NAME: &str = "tsig-name";
const KEY_SECRET: &str = "tsig-secret";
const ALGORITHM: &str = "tsig-algorithm";
const DEFAULT_ALGORITHM: &str = "hmac-sha256";

/// The server that accepts the updates.
#[derive(Clone)]
pub struct PrimaryServer {
    /// `HOST:PORT`
    address: String,
    key: Key,
}

impl PrimaryServer {
    pub fn read(secret: &Secret) -> Result<Self, Problem> {
        let required = |key: &str| {
            value(secret, key).ok_or_else(|| invalid_secret(&format!("lacks the key {key}")))
        };
        let server = required(SERVER)?;
        let address = match name_server(server) {
            Some(address) => address.to_string(),
            None if server.contains(':') => server.to_owned(),
            None => format!("{server}:{DNS_PORT}"),
        };
        let name = required(KEY_NAME)?
            .parse()
            .map_err(|_| invalid_secret("has a tsig-name that is not a DNS name"))?;
        let bytes = STANDARD.decode(required(KEY_SECRET)?);
        let bytes = bytes.map_err(|_| invalid_secret("has a tsig-secret that is not in base64"))?;
        let algorithm = value(secret, ALGORITHM)
            .unwrap_or(DEFAULT_ALGORITHM)
            .trim_end_matches('.')
            .to_ascii_lowercase();
        let algorithm = algorithm.parse().map_err(|_| {
            invalid_secret("has a tsig-algorithm other than hmac-sha1, hmac-sha256, hmac-sha384 or hmac-sha512")
        })?;
        let key = Key::new(algorithm, &bytes, name, None, None)
            .map_err(|_| invalid_secret("has an invalid TSIG key"))?;
        Ok(PrimaryServer { address, key })
    }

    pub async fn add(&self, record: &TxtRecord) -> Result<(), Problem> {
        self.update(record, Class::IN, TTL_SECONDS).await
    }

    /// The class `NONE` deletes only the record with the same data.
    pub async fn remove(&self, record: &TxtRecord) -> Result<(), Problem> {
        self.update(record, Class::NONE, 0).await
    }

    async fn update(&self, record: &TxtRecord, class: Class, ttl: u32) -> Result<(), Problem> {
        let server = format!("the DNS server {}", self.address);
        let exchanged = self.exchange(record, class, ttl).await;
        let (code, signature) = exchanged
            .map_err(|error| Cause::Other.with(format!("failed to reach {server}: {error:#}")))?;
        let rejection = |what: &str| Err(Cause::DnsCredentials.with(format!("{server} {what}")));
        match (code, signature) {
            (Rcode::NOERROR, Ok(())) => Ok(()),
            (_, Err(ValidationError::ServerBadKey)) => {
                rejection("has no TSIG key of that name and algorithm")
            }
            (_, Err(ValidationError::ServerBadSig)) => {
                rejection("has another secret for the TSIG key")
            }
            (_, Err(ValidationError::ServerBadTime { .. })) => Err(Cause::Other.with(format!(
                "the clocks of the leader and of {server} differ by more than 5 minutes"
            ))),
            (Rcode::NOTAUTH | Rcode::NOTZONE, _) => Err(foreign_zone(record, &server)),
            (Rcode::REFUSED, _) => {
                rejection(&format!("does not permit the TSIG key to change {}", record.name))
            }
            (Rcode::NOERROR, Err(error)) => {
                rejection(&format!("has not signed its response with the TSIG key: {error}"))
            }
            (code, _) => {
                Err(Cause::Other.with(format!("{server} fails to change {}: {code}", record.name)))
            }
        }
    }

    /// Returns the response's code, and the result of verifying its signature.
    async fn exchange(
        &self,
        record: &TxtRecord,
        class: Class,
        ttl: u32,
    ) -> Result<(Rcode, Result<(), ValidationError>)> {
        // An update has its zone in place of the question, and its changes in place of the authorities.
        let mut request = begin(&record.zone, Rtype::SOA)?.authority();
        request.header_mut().set_opcode(Opcode::UPDATE);
        let data = Txt::<Vec<u8>>::build_from_slice(record.value.as_bytes())
            .map_err(anyhow::Error::msg)?;
        request.push((parse_name(&record.name)?, class, ttl, data))?;
        let mut request = request.additional();
        let transaction = ClientTransaction::request(&self.key, &mut request, Time48::now())?;
        let mut response = over_tcp(self.address.as_str(), request.as_slice()).await?;
        let signature = transaction.answer(&mut response, Time48::now());
        Ok((response.header().rcode(), signature))
    }
}
