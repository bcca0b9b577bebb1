//! Does for an application's pod what its controller, the scheduler and its kubelet would do.

use crate::nodes::State;
use crate::site::{Application, CLAIMS};
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use kube::ResourceExt;
use rkube_api::claims::{LOCAL_NODE, SWITCHING};
use rkube_api::extensions::standby::Roles;
use rkube_api::object::typed::annotation;
use rkube_testing::volumes::Contents;
use std::collections::BTreeSet;

#[derive(Default)]
pub struct Workload {
    /// The UID and the node of the pod, while its container runs.
    running: Option<(String, String)>,
    /// What containers found at their start.
    pub started: Vec<Contents>,
}

fn node_of(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref()
}

/// The checks of `kubelet/src/pod/volumes/claim.rs`, apart from the existence of the data.
fn may_mount(state: &State, node: &str, volume: &PersistentVolume) -> bool {
    let replica = state.disks.get(node).and_then(|disk| disk.replicas.get(&volume.name_any()));
    let has_role = replica.is_some_and(|replica| replica.may_start(node, state.now));
    annotation(&volume.metadata, SWITCHING).is_empty()
        && annotation(&volume.metadata, LOCAL_NODE) == node
        && (has_role || Roles::of(volume).is_none())
}

fn read(state: &State, application: &Application, node: &str) -> Option<Contents> {
    let volumes = &state.disks.get(node)?.volumes;
    let [first, second] = CLAIMS.map(|claim| volumes.get(&application.volume_name(claim)));
    Some([first?.clone(), second?.clone()])
}

impl Workload {
    /// The node on which the container runs.
    pub fn node(&self) -> Option<&str> {
        self.running.as_ref().map(|(_, node)| node.as_str())
    }

    pub fn kill(&mut self) {
        self.running = None;
    }

    /// What the container finds, if it runs.
    pub fn contents(&self, application: &Application) -> Option<Contents> {
        let state = application.site.nodes.state.lock();
        Some(read(&state, application, self.node()?).expect("a running pod has its volumes"))
    }

    /// `nodes` has the names of the Node objects, and `volumes` the application's volumes.
    pub async fn sync(
        &mut self,
        application: &Application<'_>,
        nodes: &BTreeSet<String>,
        volumes: &[&PersistentVolume],
    ) {
        let pod = schedule(application, nodes, volumes).await;
        let state = application.site.nodes.state.lock();
        let node = node_of(&pod).filter(|node| !state.off.contains(*node));
        let Some(node) = node else { return self.kill() };
        let is_fenced = volumes.iter().any(|volume| {
            let replica =
                state.disks.get(node).and_then(|disk| disk.replicas.get(&volume.name_any()));
            replica.is_some_and(|replica| !replica.may_run(node, state.now))
        });
        let container = (pod.uid().unwrap(), node.to_owned());
        if self.running.as_ref() == Some(&container) && !is_fenced {
            return;
        }
        self.kill();
        if volumes.iter().all(|volume| may_mount(&state, node, volume))
            && let Some(contents) = read(&state, application, node)
        {
            self.started.push(contents);
            self.running = Some(container);
        }
    }
}

/// Replaces a pod that is missing or whose node was deleted, and binds it if its volumes allow that.
async fn schedule(
    application: &Application<'_>,
    nodes: &BTreeSet<String>,
    volumes: &[&PersistentVolume],
) -> Pod {
    let wanted = annotation(&volumes[0].metadata, LOCAL_NODE);
    let is_off = application.site.nodes.state.lock().off.contains(wanted);
    let are_together = volumes.iter().all(|one| annotation(&one.metadata, LOCAL_NODE) == wanted);
    let target = (nodes.contains(wanted) && !is_off && are_together).then_some(wanted);
    if let Some(pod) = application.pods().get_opt("db-0").await.unwrap() {
        let stays = node_of(&pod).map_or(target.is_none(), |node| nodes.contains(node));
        if stays {
            return pod;
        }
        application.stop_pod().await;
    }
    application.create_pod(target).await
}
