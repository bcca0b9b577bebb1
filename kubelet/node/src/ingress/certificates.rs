//! Watches the Secrets for TLS and access control, each by name: a node may read only those that Ingresses and Gateways
//! reference.

use k8s_openapi::api::core::v1::Secret;
use kube::{Api, Client};
use rkube_ingress::{Certificate, Keys, Table};
use rkube_net::services::Name;
use rkube_process::Tasks;
use rkube_runtime::ListWatch;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

/// The capacity of the update channel. A watch blocks when it is full.
const CHANNEL_CAPACITY: usize = 16;

/// A Secret's name, and what the API server has answered.
type Update = (Name, Answer);

enum Answer {
    /// `None` if the Secret does not exist.
    Content(Option<Box<Secret>>),
    /// The node may not read the Secret, or cannot decode it.
    Unreadable,
}

/// The Secrets that are watched.
pub struct Secrets {
    client: Client,
    tasks: Tasks,
    watched: BTreeMap<Name, Watched>,
    sender: mpsc::Sender<Update>,
    updates: mpsc::Receiver<Update>,
    /// Incremented on each change.
    pub changes: u64,
}

struct Watched {
    is_answered: bool,
    is_read: bool,
    /// Whether the Secret must contain a certificate.
    is_for_tls: bool,
    /// The last valid certificate with its key, without the Secret's other data.
    certificate: Option<Arc<Secret>>,
    /// The Secret without its metadata.
    content: Option<Arc<Secret>>,
    _task: AbortOnDropHandle<()>,
}

impl Secrets {
    pub fn new(client: Client, tasks: Tasks) -> Self {
        let (update_tx, update_rx) = mpsc::channel(CHANNEL_CAPACITY);
        Secrets {
            client,
            tasks,
            watched: BTreeMap::new(),
            sender: update_tx,
            updates: update_rx,
            changes: 0,
        }
    }

    /// Watches exactly the Secrets that the table references.
    pub fn follow(&mut self, table: &Table) {
        let for_tls =
            BTreeSet::from_iter(table.certificates.values().chain(&table.listener_certificates));
        let wanted: BTreeSet<&Name> = for_tls.iter().copied().chain(&table.auth_secrets).collect();
        self.watched.retain(|name, _| wanted.contains(name));
        for name in wanted {
            let is_for_tls = for_tls.contains(name);
            if let Some(watched) = self.watched.get_mut(name) {
                watched.is_for_tls = is_for_tls;
                continue;
            }
            let client = self.client.clone();
            let update_tx = self.sender.clone();
            let secret = name.clone();
            let watch = move || watch(client.clone(), secret.clone(), update_tx.clone());
            let _task = self.tasks.spawn("ingress-certificate", watch);
            let watched = Watched {
                is_answered: false,
                is_read: false,
                is_for_tls,
                certificate: None,
                content: None,
                _task,
            };
            self.watched.insert(name.clone(), watched);
        }
    }

    /// Waits for the next answer about a Secret.
    pub async fn next(&mut self) {
        let Some((name, answer)) = self.updates.recv().await else { return };
        let Some(watched) = self.watched.get_mut(&name) else { return };
        watched.is_answered = true;
        let Answer::Content(secret) = answer else { return };
        watched.is_read = true;
        self.changes += 1;
        let secret = secret.map(|secret| Secret {
            data: secret.data,
            type_: secret.type_,
            ..Secret::default()
        });
        watched.content = secret.map(Arc::new);
        match watched.content.as_deref().map(certificate_of) {
            None => watched.certificate = None,
            Some(Ok(certificate)) => watched.certificate = Some(Arc::new(certificate)),
            Some(Err(_)) if !watched.is_for_tls => {}
            // Keep the previous certificate, which is better than none.
            Some(Err(why)) => {
                let (namespace, name) = name;
                tracing::warn!(
                    namespace,
                    name,
                    %why,
                    "failed to load the certificate from a TLS Secret"
                );
            }
        }
    }

    /// Whether every Secret has been read once, or has turned out to be unreadable.
    pub fn are_answered(&self) -> bool {
        self.watched.values().all(|watched| watched.is_answered)
    }

    /// Whether every Secret has been read once.
    pub fn are_read(&self) -> bool {
        self.watched.values().all(|watched| watched.is_read)
    }

    /// What the proxy needs for a table.
    pub fn keys(&self, table: &Table) -> Keys {
        let for_tls = self.watched.iter().filter(|(_, watched)| watched.is_for_tls);
        let certificate =
            |(name, watched): (&Name, &Watched)| Some((name.clone(), watched.certificate.clone()?));
        let credentials =
            |name: &Name| Some((name.clone(), self.watched.get(name)?.content.clone()?));
        Keys {
            certificates: for_tls.filter_map(certificate).collect(),
            credentials: table.auth_secrets.iter().filter_map(credentials).collect(),
        }
    }
}

fn certificate_of(secret: &Secret) -> anyhow::Result<Secret> {
    Certificate::new(secret).map_err(anyhow::Error::msg)?;
    let mut reduced = secret.clone();
    reduced.data.get_or_insert_default().retain(|key, _| key == "tls.crt" || key == "tls.key");
    Ok(reduced)
}

async fn watch(client: Client, (namespace, name): Name, sender: mpsc::Sender<Update>) {
    let api = Api::<Secret>::namespaced(client, &namespace);
    let mut secrets = ListWatch::new(api).fields(&format!("metadata.name={name}"));
    loop {
        let answer = match secrets.next().await.applied() {
            Ok(secrets) => Answer::Content(secrets.into_iter().next().map(Box::new)),
            Err(error) => {
                tracing::warn!(%error, namespace, name, "failed to watch a Secret of an Ingress or a Gateway");
                if !may_be_permanent(&error) {
                    continue;
                }
                Answer::Unreadable
            }
        };
        if sender.send(((namespace.clone(), name.clone()), answer)).await.is_err() {
            return std::future::pending().await;
        }
    }
}

fn may_be_permanent(error: &kube::Error) -> bool {
    match error {
        kube::Error::Api(status) => matches!(status.code, 400 | 403 | 404 | 422),
        kube::Error::SerdeError(_) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kube::client::Body;
    use serde_json::json;

    /// An API that responds with these codes in turn, and then with an empty list.
    fn api(codes: &'static [u16]) -> Client {
        let mut codes = codes.iter().copied();
        let respond = move |_: http::Request<Body>| {
            let code = codes.next().unwrap_or(200);
            let body = match code {
                200 => json!({"metadata": {"resourceVersion": "1"}, "items": []}),
                _ => json!({"kind": "Status", "status": "Failure", "code": code}),
            };
            let body = Body::from(body.to_string().into_bytes());
            std::future::ready(http::Response::builder().status(code).body(body))
        };
        Client::new(tower::service_fn(respond), "default")
    }

    async fn after_first_answer(codes: &'static [u16]) -> Secrets {
        let mut table = Table::default();
        table.certificates.insert("shop.example".into(), ("shop".into(), "tls".into()));
        let mut secrets = Secrets::new(api(codes), Tasks::default());
        secrets.follow(&table);
        assert!(!secrets.are_answered());
        secrets.next().await;
        assert!(secrets.are_answered());
        secrets
    }

    #[tokio::test]
    async fn failure_of_the_server_is_no_answer() {
        assert!(after_first_answer(&[503, 504]).await.are_read());
    }

    #[tokio::test]
    async fn forbidden_secret_is_answered_and_read_later() {
        let mut secrets = after_first_answer(&[403]).await;
        assert!(!secrets.are_read());
        secrets.next().await;
        assert!(secrets.are_read());
    }
}
