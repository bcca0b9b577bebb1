//! Step-by-step tests of the StatefulSet reconciler, asserting complete action lists.

mod claims;
mod pods;
mod rollouts;
mod simulation;
mod world;

use super::Action;
use crate::{
    common::{name, phase},
    history::Change,
    testing::stateful_set,
};
use k8s_openapi::api::apps::v1::{ControllerRevision, StatefulSet};
use rkube_runtime::{Plan, Pod};
use world::World;

fn image_of(revision: &ControllerRevision) -> &str {
    let image = revision.data.0.pointer("/spec/template/spec/containers/0/image");
    image.and_then(|image| image.as_str()).unwrap()
}

fn names<'a>(pods: impl IntoIterator<Item = &'a Pod>) -> String {
    pods.into_iter().map(|pod| name(&pod.metadata)).collect::<Vec<_>>().join(" ")
}

/// Summarizes an action.
fn describe(action: &Action) -> String {
    match action {
        Action::Adopt(pod) => format!("adopt {}", name(&pod.metadata)),
        Action::Release(pod) => format!("release {}", name(&pod.metadata)),
        Action::History(Change::Create(new)) => {
            format!("revision {} is {}", new.revision.unwrap(), image_of(new))
        }
        Action::History(Change::Renumber(old, number)) => {
            format!("revision {number} is {} again", image_of(old))
        }
        Action::History(Change::Delete(old)) => format!("forget {}", image_of(old)),
        Action::History(other) => panic!("{other:?}"),
        Action::PatchStatus(_) => "status".into(),
        Action::Label(pod, labels) => format!("label {} {labels}", name(&pod.metadata)),
        Action::OwnClaim { claim, owners } => {
            let owners: Vec<_> = owners.iter().map(|o| format!("{} {}", o.kind, o.name)).collect();
            format!("{} belongs to [{}]", name(&claim.metadata), owners.join(", "))
        }
        Action::CreateClaims(pod, claims) => {
            let claims: Vec<_> = claims.iter().map(|claim| name(&claim.metadata)).collect();
            format!("claims {} for {}", claims.join(" "), name(&pod.metadata))
        }
        Action::Delete(pods) => format!("delete {}", names(pods.iter().map(|pod| pod.as_ref()))),
        Action::Create(new) => {
            let claims = new.iter().flat_map(|new| &new.claims).map(|claim| name(&claim.metadata));
            let with: String = claims.map(|claim| format!(" with {claim}")).collect();
            let image = new[0].pod.spec.as_ref().unwrap().containers[0].image.as_deref().unwrap();
            format!("create {} of {image}{with}", names(new.iter().map(|new| &new.pod)))
        }
        Action::Warn { reason, message } => format!("{reason}: {message}"),
    }
}

impl World {
    /// Syncs the caches, reconciles once and executes the plan; returns its actions.
    fn sync(&mut self) -> Vec<String> {
        self.deliver_all();
        let Plan { actions, .. } = self.reconcile();
        actions.iter().map(describe).collect()
    }

    /// Reconciles until nothing is left to do; created pods become ready and deleted ones are removed.
    fn settle(&mut self) {
        for _ in 0..100 {
            let mut calm = self.sync().is_empty();
            let pods: Vec<Pod> = self.pods.now.values().cloned().collect();
            for pod in pods {
                let name = name(&pod.metadata);
                if pod.metadata.deletion_timestamp.is_some() {
                    self.pods.remove(name);
                } else if phase(&pod) == "Pending" {
                    self.report(name, "Running", true);
                } else {
                    continue;
                }
                calm = false;
            }
            if calm {
                return;
            }
        }
        panic!("does not converge: {:?}", self.sync());
    }

    fn set_image(&mut self, image: &str) {
        self.edit(|set| {
            set.spec.template.spec.as_mut().unwrap().containers[0].image = Some(image.into());
        });
    }
}

/// A world in which all pods of the StatefulSet exist.
fn settled(set: StatefulSet) -> World {
    let mut world = World::new(set);
    world.settle();
    world
}

fn parallel(replicas: i32) -> StatefulSet {
    let mut set = stateful_set(replicas);
    set.spec.pod_management_policy = Some("Parallel".into());
    set
}
