//! Implements the cluster's Services on this node: nftables rules for their IPs, cluster DNS records for their names,
//! load balancer IPs, and the endpoints for Ingresses. All of these share one set of watches.

use crate::addresses;
use crate::annotate::annotate;
use crate::cluster_dns;
use crate::files::Membership;
use crate::ingress::{self, IngressArgs};
use crate::service_events::ServiceEvents;
use crate::serving::Serving;
use futures::FutureExt;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::{Api, Client};
use parking_lot::RwLock;
use rkube_api::extensions::balancer::INGRESS_PORTS;
use rkube_api::family::Dual;
use rkube_net::dns::embedded::ClusterDns;
use rkube_net::nft::HostPortList;
use rkube_net::services::unreachable::Unreachable;
use rkube_net::services::{NodeInfo, Services};
use rkube_process::Tasks;
use rkube_runtime::list_watch::{Event, ListWatch};
use std::net::IpAddr;
use std::time::Duration;
use tokio::sync::watch;

/// The delay before a failed sync is retried, unless an update arrives first.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The node state that, besides the Services, determines the node's ports.
#[derive(Clone)]
pub struct NodeState {
    pub name: String,
    /// The node's IPs.
    pub ips: Dual<IpAddr>,
    /// This node as the cluster sees it.
    pub here: watch::Receiver<NodeInfo>,
    /// The host ports of the node's pods.
    pub host_ports: watch::Receiver<HostPortList>,
    /// The nodes whose endpoints are avoided.
    pub unreachable: watch::Receiver<Unreachable>,
    /// Receives the Ingress proxy while it runs.
    pub proxy: watch::Sender<Option<ingress::RunningProxy>>,
    pub agent_dir: std::path::PathBuf,
    /// The networks outside the cluster that may connect to cluster IPs.
    pub admitted: Vec<ipnet::IpNet>,
}

impl NodeState {
    /// Waits until something changes.
    async fn changed(&mut self) {
        let here = self.here.changed();
        let ports = self.host_ports.changed();
        tokio::select! {
            Ok(()) = here => {}
            Ok(()) = ports => {}
            Ok(()) = self.unreachable.changed() => {}
            else => std::future::pending().await,
        }
    }
}

/// Keeps Services in sync for as long as it is polled.
pub async fn follow(
    client: Client,
    state: NodeState,
    ClusterDns { resolver, changes }: ClusterDns,
    membership: &Membership,
    ingress_args: &IngressArgs,
    tasks: &Tasks,
) {
    let services = resolver.services();
    let address = membership.cluster_dns;
    // The virtual IP of all Ingresses.
    let ingress_address = watch::Sender::new(None);
    let rules = || async {
        let serving =
            Serving::new(client.clone(), &state.name, state.ips, membership, &state.admitted);
        match keep_rules(client.clone(), state.clone(), serving, services, &changes).await {}
    };
    let ingresses = || async {
        let here = state.here.clone();
        let changed = changes.subscribe();
        let known = ingress::Known {
            services,
            here,
            updates: changed,
            address: &ingress_address,
            proxy: &state.proxy,
            agent_dir: &state.agent_dir,
        };
        match ingress::follow(client.clone(), &state.name, ingress_args, known, tasks).await {}
    };
    let taken = || async {
        let events = ServiceEvents::new(client.clone(), &state.name);
        let changed = changes.subscribe();
        let of_ingresses = ingress_address.subscribe();
        match addresses::keep(&state.name, services, &state.here, changed, of_ingresses, events)
            .await {}
    };
    let names = || async { match cluster_dns::serve(address, &resolver).await {} };
    let settings =
        || async { match cluster_dns::follow_settings(client.clone(), &resolver).await {} };
    let ports =
        || publish_ingress_ports(client.clone(), &state.name, ingress_args, state.here.clone());
    let ports = || async { match ports().await {} };
    tokio::join!(
        tasks.supervise("ingress-ports", ports),
        tasks.supervise("services", rules),
        tasks.supervise("addresses", taken),
        tasks.supervise("dns", names),
        tasks.supervise("dns-settings", settings),
        tasks.supervise("ingress", ingresses),
    );
}

/// Annotates the Node with Ingress ports other than the default ones, for the load balancer controller.
async fn publish_ingress_ports(
    client: Client,
    node: &str,
    args: &IngressArgs,
    mut here: watch::Receiver<NodeInfo>,
) -> ! {
    let ports = (args.ingress_http_port, args.ingress_https_port);
    let value = (ports != (80, 443)).then(|| format!("{},{}", ports.0, ports.1));
    loop {
        // The Node has addresses once it is registered.
        let is_registered = !here.borrow_and_update().addresses.is_empty();
        if is_registered
            && let Err(error) = annotate(&client, node, INGRESS_PORTS, value.as_deref()).await
        {
            tracing::warn!(%error, "failed to annotate the node with its Ingress ports, will retry");
            tokio::time::sleep(RETRY_DELAY).await;
        } else if here.changed().await.is_err() {
            std::future::pending::<!>().await;
        }
    }
}

enum Update {
    Service(Box<Event<Service>>),
    Slice(Box<Event<EndpointSlice>>),
}

/// The watches of Services and EndpointSlices.
struct Source {
    services: ListWatch<Service>,
    slices: ListWatch<EndpointSlice>,
}

impl Source {
    fn new(client: Client) -> Self {
        Source {
            services: ListWatch::new(Api::all(client.clone())),
            slices: ListWatch::new(Api::all(client)),
        }
    }

    async fn next(&mut self) -> Update {
        tokio::select! {
            event = self.services.next() => Update::Service(Box::new(event)),
            event = self.slices.next() => Update::Slice(Box::new(event)),
        }
    }
}

async fn keep_rules(
    client: Client,
    mut state: NodeState,
    mut serving: Serving,
    services: &RwLock<Services>,
    updates: &watch::Sender<()>,
) -> ! {
    let mut source = Source::new(client);
    let mut retry_delay = Duration::MAX;
    loop {
        let mut next = tokio::select! {
            update = source.next() => Some(update),
            () = state.changed() => None,
            () = serving.lost() => None,
            () = tokio::time::sleep(retry_delay) => None,
        };
        // Batch the updates that have arrived meanwhile into one transaction.
        while let Some(event) = next {
            take(event, &state.name, &mut services.write());
            next = source.next().now_or_never();
        }
        services.write().set_unreachable(&state.unreachable.borrow_and_update());
        let here = state.here.borrow_and_update().clone();
        // Rules built from Services without their endpoints would break connections that must survive a restart.
        if !services.read().are_complete() {
            continue;
        }
        updates.send_replace(());
        if here.addresses.is_empty() {
            continue;
        }
        let host_ports = state.host_ports.borrow_and_update().clone();
        retry_delay = match serving.apply(services, &here, &host_ports).await {
            Ok(later) => later,
            Err(error) => {
                tracing::error!(%error, "failed to apply nftables rules for Services, will retry");
                RETRY_DELAY
            }
        };
    }
}

fn take(update: Update, node: &str, known: &mut Services) {
    match update {
        Update::Service(event) => match *event {
            Event::Listed { items, skipped, .. } => {
                known.set_services(&items, |name| skipped.contains(&name.0, &name.1));
            }
            Event::Undecodable(_) => {}
            Event::Applied(service) => known.apply_service(&service),
            Event::Deleted(service) => known.delete_service(&service),
            Event::Failed(error) => tracing::warn!(%error, "failed to watch Services"),
        },
        Update::Slice(event) => match *event {
            Event::Listed { items, skipped, .. } => {
                known.set_slices(&items, node, |name| skipped.contains(&name.0, &name.1));
            }
            Event::Undecodable(_) => {}
            Event::Applied(slice) => known.apply_slice(&slice, node),
            Event::Deleted(slice) => known.delete_slice(&slice),
            Event::Failed(error) => tracing::warn!(%error, "failed to watch EndpointSlices"),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::NodeFiles;
    use crate::{join, servers};
    use kube::api::PostParams;
    use rkube_apiserver::{ApiServer, ApiServerConfig, Identity};
    use serde_json::json;
    use tokio::io::copy_bidirectional;
    use tokio::net::{TcpListener, TcpStream};
    use tokio_util::sync::CancellationToken;

    /// A TCP proxy to a server's port. Cutting it drops all its connections.
    struct PartitionProxy {
        url: String,
        is_cut: watch::Sender<bool>,
    }

    impl PartitionProxy {
        async fn to(port: u16) -> Self {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("https://{}", listener.local_addr().unwrap());
            let is_cut = watch::Sender::new(false);
            let cut = is_cut.subscribe();
            tokio::spawn(async move {
                while let Ok((mut near, _)) = listener.accept().await {
                    let mut cut = cut.clone();
                    tokio::spawn(async move {
                        let mut far = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
                        tokio::select! {
                            biased;
                            _ = cut.wait_for(|cut| *cut) => {}
                            _ = copy_bidirectional(&mut near, &mut far) => {}
                        }
                    });
                }
            });
            PartitionProxy { url, is_cut }
        }
    }

    async fn create(client: &Client, name: &str) {
        let service = serde_json::from_value(json!({
            "metadata": {"name": name}, "spec": {"ports": [{"port": 80}]},
        }));
        let services = Api::<Service>::namespaced(client.clone(), "default");
        services.create(&PostParams::default(), &service.unwrap()).await.unwrap();
    }

    /// Applies updates until a Service of this name is known.
    async fn learn(source: &mut Source, known: &mut Services, name: &str) {
        let received = async {
            while known.get(&("default".into(), name.into())).is_none() {
                take(source.next().await, "n1", known);
            }
        };
        tokio::time::timeout(Duration::from_secs(30), received).await.expect(name);
    }

    #[tokio::test]
    async fn node_catches_up_after_a_partition_longer_than_the_watch_history() {
        let cluster = tempfile::tempdir().unwrap();
        let node = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let cable = PartitionProxy::to(listener.local_addr().unwrap().port()).await;
        let mut config = ApiServerConfig::new(cluster.path());
        config.watch_history = Duration::from_millis(1);
        let server = ApiServer::start(config).await.unwrap();
        let serving = server.clone();
        tokio::spawn(async move { serving.serve(listener, CancellationToken::new()).await });
        let admin = Client::new(server.local(Identity::component("test")), "default");

        let token = server.create_token(Duration::from_secs(60)).await.unwrap();
        let files = NodeFiles::new(node.path());
        let ways = [cable.url.clone()];
        let at = [IpAddr::from([127, 0, 0, 1])];
        let member = join::ensure_member(&files, &ways, Some(&token), "n1", &at).await.unwrap();
        let client = servers::connect(&ways, &files, &member).unwrap().client();

        create(&admin, "first").await;
        let mut source = Source::new(client);
        let mut known = Services::default();
        learn(&mut source, &mut known, "first").await;

        cable.is_cut.send_replace(true);
        // Each write compacts the history, so only the last one remains.
        for name in ["missed", "missed-too", "last"] {
            create(&admin, name).await;
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        cable.is_cut.send_replace(false);
        learn(&mut source, &mut known, "missed").await;
        server.shutdown().await;
    }
}
