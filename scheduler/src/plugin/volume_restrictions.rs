//! The VolumeRestrictions plugin: enforces `ReadWriteOncePod`.

use super::interface::{Change, Plugin};
use crate::node::NodeState;
use crate::pod::PodInfo;
use crate::reason::{ClusterEvents, Explain, Summary};
use crate::snapshot::Snapshot;
use rkube_runtime::ObjectKey;
use std::fmt;
use std::sync::Arc;

/// Rejects all nodes while another pod uses one of this pod's `ReadWriteOncePod` claims. That pod can be preempted on
/// its node.
#[derive(Clone, Debug, Default)]
pub struct VolumeRestrictions {
    claims: Vec<Exclusive>,
}

#[derive(Clone, Debug)]
struct Exclusive {
    key: Arc<ObjectKey>,
    /// The number of other pods that use the claim.
    users: i64,
    /// One of those pods.
    user: Arc<str>,
}

/// Another pod uses a `ReadWriteOncePod` claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InUse {
    pub claim: Arc<ObjectKey>,
    /// A pod that uses the claim.
    pub by: Arc<str>,
}

impl Plugin for VolumeRestrictions {
    type Reason = InUse;

    fn prepare(pod: &PodInfo, snapshot: &Snapshot) -> Self {
        let volumes = snapshot.volumes();
        let is_exclusive = |key: &ObjectKey| {
            let spec = volumes.claim(key).and_then(|claim| claim.spec.as_ref());
            let mut modes = spec.iter().flat_map(|spec| spec.access_modes.iter().flatten());
            modes.any(|mode| mode == "ReadWriteOncePod")
        };
        let claims = pod.claims.iter().filter(|claim| is_exclusive(&claim.key)).map(|claim| {
            let others = || volumes.users(&claim.key).iter().filter(|user| user.uid != pod.uid);
            let user = others().next().map_or("", |user| &user.key.name).into();
            Exclusive { key: claim.key.clone(), users: others().count() as i64, user }
        });
        VolumeRestrictions { claims: claims.collect() }
    }

    fn adjust(&mut self, _pod: &PodInfo, change: Change<'_>, _snapshot: &Snapshot) {
        for claim in &mut self.claims {
            if change.other.claims.iter().any(|other| other.key == claim.key) {
                claim.users += change.by;
            }
        }
    }

    #[inline]
    fn filter(&self, _pod: &PodInfo, _node: &NodeState) -> Result<(), InUse> {
        if self.claims.is_empty() { Ok(()) } else { self.check() }
    }

    #[inline]
    fn is_local(&self) -> bool {
        self.claims.is_empty()
    }
}

impl VolumeRestrictions {
    #[cold]
    fn check(&self) -> Result<(), InUse> {
        match self.claims.iter().find(|claim| claim.users > 0) {
            Some(claim) => Err(InUse { claim: claim.key.clone(), by: claim.user.clone() }),
            None => Ok(()),
        }
    }
}

impl Explain for InUse {
    fn summarize(&self, summary: &mut Summary) {
        summary.count(
            "node has pod using PersistentVolumeClaim with the same name and ReadWriteOncePod access mode",
        );
    }

    fn helped_by(&self) -> ClusterEvents {
        ClusterEvents::POD_REMOVED.or(ClusterEvents::VOLUMES_CHANGED)
    }
}

impl fmt::Display for InUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.by {
            "" => write!(f, "another pod uses claim {}", self.claim.name),
            pod => write!(f, "pod {pod} uses claim {}", self.claim.name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pod::info;
    use crate::snapshot::tests as fixture;
    use crate::volumes::tests::{claim, set_claim, using};

    #[test]
    fn read_write_once_pod_claim_allows_one_pod() {
        let mut s = Snapshot::default();
        fixture::set(&mut s, fixture::node("n", "4"));
        for (name, mode) in [("alone", "ReadWriteOncePod"), ("shared", "ReadWriteOnce")] {
            let mut claim = claim(name, "1Gi", "local");
            claim["spec"]["accessModes"] = serde_json::json!([mode]);
            set_claim(&mut s, claim);
        }
        let check = |s: &Snapshot, name: &str, claim: &str| {
            let pod = info(using(name, &[claim]));
            VolumeRestrictions::prepare(&pod, s).filter(&pod, s.node("n").unwrap())
        };
        s.place(info(using("a", &["alone", "shared"])), "n");
        assert_eq!(check(&s, "b", "shared"), Ok(()));
        assert_eq!(check(&s, "a", "alone"), Ok(()), "it is the one");
        let reason = check(&s, "b", "alone").unwrap_err();
        assert_eq!(reason.to_string(), "pod a uses claim alone");
        s.remove_pod("a");
        assert_eq!(check(&s, "b", "alone"), Ok(()));
    }
}
