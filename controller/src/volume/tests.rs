//! Tests of the binder's reconcilers, asserting complete action lists.

use super::{claims, volumes};
use crate::testing::at;
use k8s_openapi::api::{
    core::v1::{PersistentVolume, PersistentVolumeClaim},
    storage::v1::StorageClass,
};
use rkube_api::patch::merge;
use rkube_runtime::{EventType, Reconcile};
use serde_json::{Value, json};
use std::assert_matches;
use std::sync::Arc;

fn claim(more: Value) -> Arc<PersistentVolumeClaim> {
    let mut object = json!({"metadata": {"name": "c", "namespace": "n", "uid": "u"},
        "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "",
            "resources": {"requests": {"storage": "5Gi"}}},
        "status": {"phase": "Pending"}});
    merge(&mut object, &more);
    serde_json::from_value(object).unwrap()
}

fn volume(name: &str, more: Value) -> Arc<PersistentVolume> {
    let mut object = json!({"metadata": {"name": name, "uid": format!("uid-{name}")},
        "spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "6Gi"}},
        "status": {"phase": "Available"}});
    merge(&mut object, &more);
    serde_json::from_value(object).unwrap()
}

fn of_claim(uid: &str) -> Value {
    json!({"spec": {"claimRef": {"namespace": "n", "name": "c", "uid": uid}}})
}

fn class(binding: &str, provisioner: &str) -> Option<Arc<StorageClass>> {
    let class = json!({"metadata": {"name": "fast"}, "provisioner": provisioner,
        "volumeBindingMode": binding});
    Some(serde_json::from_value(class).unwrap())
}

fn view(claim: Arc<PersistentVolumeClaim>) -> claims::View {
    claims::View {
        claim,
        named: None,
        volumes: Vec::new(),
        class: None,
        default_class: None,
        waiting_pods: Vec::new(),
        consumer_node: None,
    }
}

mod of_claims {
    use super::*;
    use claims::{
        Action::{Lose, Patch, RecordEvent, Status, Take},
        Reconciler, View,
    };

    fn actions(view: &View) -> Vec<claims::Action> {
        Reconciler.reconcile(view, at(0)).actions
    }

    fn is_bound() -> claims::Action {
        Status(json!({"phase": "Bound", "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": "6Gi"}}))
    }

    fn names_it(name: &str) -> claims::Action {
        Patch(json!({"metadata": {"annotations": {
                "pv.kubernetes.io/bind-completed": "yes",
                "pv.kubernetes.io/bound-by-controller": "yes"}},
            "spec": {"volumeName": name}}))
    }

    #[test]
    fn claim_binds_a_matching_volume() {
        let free = volume("v", json!({}));
        let view = View { volumes: vec![free.clone()], ..view(claim(json!({}))) };
        assert_eq!(actions(&view), [Take(free, true), names_it("v"), is_bound()]);
    }

    #[test]
    fn reserved_volume_is_preferred() {
        let kept = volume("z", json!({"spec": {"claimRef": {"namespace": "n", "name": "c"}}}));
        let volumes = vec![volume("a", json!({})), kept.clone()];
        let mut view = View { volumes, ..view(claim(json!({}))) };
        assert_eq!(actions(&view), [Take(kept, false), names_it("z"), is_bound()]);
        // The scheduler or a provisioner has already pre-bound the volume to the claim.
        view.volumes = vec![volume("made", of_claim("u"))];
        assert_eq!(actions(&view), [names_it("made"), is_bound()]);
        // The volume was bound to an earlier claim of the same name.
        view.volumes = vec![volume("old", of_claim("before"))];
        let failed = "no persistent volumes available for this claim and no storage class is set";
        assert_eq!(
            actions(&view),
            [RecordEvent(EventType::Normal, "FailedBinding", failed.into())]
        );
    }

    #[test]
    fn pre_bound_volume_must_satisfy_the_claim() {
        let wanted = |more: Value| {
            let named = Some(volume("v", more));
            actions(&View { named, ..view(claim(json!({"spec": {"volumeName": "v"}}))) })
        };
        let done = Patch(json!({"metadata": {"annotations": {
            "pv.kubernetes.io/bind-completed": "yes"}}}));
        assert_eq!(
            wanted(json!({})),
            [Take(volume("v", json!({})), true), done.clone(), is_bound()]
        );
        assert_eq!(wanted(of_claim("u")), [done, is_bound()]);
        assert_eq!(wanted(of_claim("other")), []);
        for (more, why) in [
            (json!({"spec": {"capacity": {"storage": "1Gi"}}}), "requested PV is too small"),
            (json!({"spec": {"storageClassName": "x"}}), "storageClassName does not match"),
            (json!({"spec": {"volumeMode": "Block"}}), "incompatible volumeMode"),
            (json!({"spec": {"accessModes": ["ReadOnlyMany"]}}), "incompatible accessMode"),
        ] {
            let message = format!("Cannot bind to requested volume \"v\": {why}");
            assert_eq!(wanted(more), [RecordEvent(EventType::Warning, "VolumeMismatch", message)]);
        }
    }

    #[test]
    fn claim_waits_for_first_consumer() {
        let waits = claim(json!({"spec": {"storageClassName": "fast"}}));
        let class = class("WaitForFirstConsumer", "local.rkube.io");
        let free = volume("v", json!({"spec": {"storageClassName": "fast"}}));
        let mut view = View { class, volumes: vec![free], ..view(waits) };
        let expect_event = |view: &View, reason, message: &str| {
            assert_eq!(actions(view), [RecordEvent(EventType::Normal, reason, message.into())]);
        };
        let message = "waiting for first consumer to be created before binding";
        expect_event(&view, "WaitForFirstConsumer", message);
        view.waiting_pods = vec!["p".into()];
        expect_event(&view, "WaitForPodScheduled", "waiting for pod p to be scheduled");
        view.waiting_pods.push("q".into());
        expect_event(&view, "WaitForPodScheduled", "waiting for pods p,q to be scheduled");
        view.claim = claim(json!({"spec": {"storageClassName": "fast"},
            "metadata": {"annotations": {"volume.kubernetes.io/selected-node": "n1"}}}));
        let annotates = |who: &str| {
            Patch(json!({"metadata": {"annotations": {
                "volume.kubernetes.io/storage-provisioner": who,
                "volume.beta.kubernetes.io/storage-provisioner": who}}}))
        };
        assert_eq!(actions(&view), [annotates("local.rkube.io")]);
    }

    #[test]
    fn a_pod_with_node_name_gets_its_volume_on_that_node() {
        let on_node = |provisioner: &str, free: u64, volumes: Vec<Arc<PersistentVolume>>| {
            let node = json!({"metadata": {"name": "n1", "labels": {"host": "n1"},
                "annotations": {"local.rkube.io/free-bytes": (free << 30).to_string()}}});
            actions(&View {
                class: class("WaitForFirstConsumer", provisioner),
                consumer_node: Some(serde_json::from_value(node).unwrap()),
                volumes,
                ..view(claim(json!({"spec": {"storageClassName": "fast"}})))
            })
        };
        let selected =
            json!({"metadata": {"annotations": {"volume.kubernetes.io/selected-node": "n1"}}});
        assert_eq!(on_node("local.rkube.io", 5, vec![]), [Patch(selected)]);
        let full = "cannot bind a volume on node n1, the pod's nodeName: only 1024 MiB are free for volumes";
        assert_eq!(
            on_node("local.rkube.io", 1, vec![]),
            [RecordEvent(EventType::Warning, "FailedBinding", full.into())]
        );
        let volumes = ["n0", "n1"].map(|node| {
            let term =
                json!({"matchExpressions": [{"key": "host", "operator": "In", "values": [node]}]});
            volume(
                node,
                json!({"spec": {"storageClassName": "fast",
                "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}}),
            )
        });
        assert_eq!(on_node("kubernetes.io/no-provisioner", 0, volumes.to_vec())[1], names_it("n1"));
    }

    #[test]
    fn a_static_volume_with_an_alias_as_its_class_binds_immediately() {
        let standard = json!({"spec": {"storageClassName": "standard"}});
        let class = class("WaitForFirstConsumer", "local.rkube.io");
        let view =
            View { class, volumes: vec![volume("v", standard.clone())], ..view(claim(standard)) };
        assert_eq!(actions(&view)[1], names_it("v"));
    }

    #[test]
    fn class_determines_the_provisioner() {
        let of_class = |class| {
            let claim = claim(json!({"spec": {"storageClassName": "fast"}}));
            actions(&View { class, ..view(claim) })
        };
        let failed = |why: &str| {
            [RecordEvent(EventType::Warning, "ProvisioningFailed", why.to_owned())].to_vec()
        };
        assert_eq!(of_class(None), failed("storageclass.storage.k8s.io \"fast\" not found"));
        let none = "kubernetes.io/no-provisioner";
        let why = format!("no volume plugin matched name: {none}");
        assert_eq!(of_class(class("Immediate", none)), failed(&why));
        let planned = of_class(class("Immediate", "csi.example.com"));
        let [Patch(patch), RecordEvent(EventType::Normal, "ExternalProvisioning", _)] =
            &planned[..]
        else {
            panic!("{planned:?}")
        };
        let who = &patch["metadata"]["annotations"]["volume.kubernetes.io/storage-provisioner"];
        assert_eq!(who, "csi.example.com");
    }

    #[test]
    fn default_class_is_assigned_retroactively() {
        let default_class = Some("fast".to_owned());
        let later = claim(json!({"spec": {"storageClassName": null}}));
        let mut view = View { default_class, ..view(later) };
        let given = Patch(json!({"spec": {"storageClassName": "fast"}}));
        assert_eq!(actions(&view), [given]);
        // A claim without a class also matches a volume without a class.
        view.volumes = vec![volume("v", json!({}))];
        assert_matches!(actions(&view)[0], Take(..));
    }

    #[test]
    fn a_claim_that_was_bound_is_lost_without_its_volume() {
        let bound = |name: Option<&str>| {
            claim(json!({"metadata": {"annotations": {"pv.kubernetes.io/bind-completed": "yes"}},
                "spec": {"volumeName": name}, "status": {"phase": "Bound",
                    "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}}}))
        };
        let lost = |view: &View, reason, message: &str| {
            let status = json!({"phase": "Lost", "accessModes": null, "capacity": null});
            let event = RecordEvent(EventType::Warning, reason, message.into());
            assert_eq!(actions(view), [Lose(status), event]);
        };
        let message =
            "Bound claim has lost reference to PersistentVolume. Data on the volume is lost!";
        lost(&view(bound(None)), "ClaimLost", message);
        let mut view = view(bound(Some("v")));
        let message = "Bound claim has lost its PersistentVolume. Data on the volume is lost!";
        lost(&view, "ClaimLost", message);
        view.named = Some(volume("v", of_claim("other")));
        let message = "Two claims are bound to the same volume, this one is bound incorrectly";
        lost(&view, "ClaimMisbound", message);
        // A larger volume does not imply that its file system has been expanded.
        view.named = Some(volume("v", of_claim("u")));
        assert_eq!(actions(&view), []);
        view.named = Some(volume("v", json!({})));
        assert_eq!(actions(&view), [Take(volume("v", json!({})), true)]);
    }
}

mod of_volumes {
    use super::*;
    use volumes::{
        Action::{Free, RecordClaimEvent, RecordEvent, Release, Status},
        Reconciler, View,
    };

    fn actions(volume: Arc<PersistentVolume>, claim: Option<Value>) -> Vec<volumes::Action> {
        Reconciler.reconcile(&View { volume, claim: claim.map(super::claim) }, at(0)).actions
    }

    fn phase(phase: &str) -> Value {
        json!({"phase": phase, "reason": null, "message": null,
            "lastPhaseTransitionTime": "1970-01-01T00:00:00Z"})
    }

    fn with(mut one: Value, other: Value) -> Value {
        merge(&mut one, &other);
        one
    }

    #[test]
    fn volume_phase_reflects_its_claim() {
        let new = json!({"status": {"phase": "Pending"}});
        assert_eq!(actions(volume("v", new), None), [Status(phase("Available"))]);
        assert_eq!(actions(volume("v", json!({})), None), []);
        let kept = json!({"spec": {"claimRef": {"namespace": "n", "name": "c"}}});
        assert_eq!(actions(volume("v", kept), None), []);
        let taken = || volume("v", of_claim("u"));
        assert_eq!(actions(taken(), Some(json!({}))), [], "the claim's turn comes");
        let bound = json!({"spec": {"volumeName": "v"}});
        assert_eq!(actions(taken(), Some(bound)), [Status(phase("Bound"))]);
        assert_eq!(actions(taken(), None), [Release(phase("Released"))]);
        let another = json!({"metadata": {"uid": "later"}});
        assert_eq!(actions(taken(), Some(another)), [Release(phase("Released"))]);
        let block = json!({"spec": {"volumeMode": "Block"}});
        let planned = actions(taken(), Some(block));
        assert!(matches!(&planned[..], [RecordEvent(..), RecordClaimEvent(..)]), "{planned:?}");
    }

    #[test]
    fn volume_is_unbound_or_released_if_its_claim_is_bound_elsewhere() {
        let elsewhere = || Some(json!({"spec": {"volumeName": "w"}}));
        let by_us = json!({"metadata": {"annotations": {
            "pv.kubernetes.io/bound-by-controller": "yes"}}});
        let free = Free(json!({"metadata": {"annotations": {
            "pv.kubernetes.io/bound-by-controller": null}}, "spec": {"claimRef": null}}));
        assert_eq!(actions(volume("v", with(of_claim("u"), by_us)), elsewhere()), [free]);
        let again = Free(json!({"spec": {"claimRef": {"uid": null, "resourceVersion": null}}}));
        assert_eq!(actions(volume("v", of_claim("u")), elsewhere()), [again]);
        let made = json!({"metadata": {"annotations": {"pv.kubernetes.io/provisioned-by": "x"}},
            "spec": {"persistentVolumeReclaimPolicy": "Delete"}});
        let released = [Release(phase("Released"))];
        assert_eq!(actions(volume("v", with(of_claim("u"), made)), elsewhere()), released);
    }

    #[test]
    fn a_static_csi_volume_is_released_for_its_driver_to_delete() {
        let spec = json!({"spec": {"persistentVolumeReclaimPolicy": "Delete",
            "csi": {"driver": "d", "volumeHandle": "h"}}});
        let done = actions(volume("v", with(of_claim("u"), spec)), None);
        assert_eq!(done, [Release(phase("Released"))]);
    }

    #[test]
    fn unsupported_reclaim_policy_is_reported() {
        for (policy, reason) in
            [("Delete", "VolumeFailedDelete"), ("Recycle", "VolumeFailedRecycle")]
        {
            let spec = json!({"spec": {"persistentVolumeReclaimPolicy": policy}});
            let done = actions(volume("v", with(of_claim("u"), spec)), None);
            let [Release(status), RecordEvent(EventType::Warning, reported, _)] = &done[..] else {
                panic!("{done:?}")
            };
            assert_eq!((status["phase"].as_str(), *reported), (Some("Failed"), reason));
        }
    }
}
