//! The data of deleted claims.

use crate::nodes::Response;
use crate::site::{Application, CLAIMS, Site, User, create};
use anyhow::Result;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, ServiceAccount};
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt};
use rkube_api::extensions::deletion::{DeletedClaim, OWNER, Owner};
use rkube_api::extensions::standby::Roles;
use rkube_wire::volumes::deleted::{Deleted, DeletedData, Listing};
use rkube_wire::volumes::{Action, Source};
use serde_json::{Value, json};

impl Application<'_> {
    fn namespaces(&self) -> Api<Namespace> {
        Api::all(self.site.client.clone())
    }

    /// Deletes a claim, and does what the provisioner and the nodes would do.
    async fn reclaim(&self, name: &str) {
        let claim = self.claims().get(name).await.unwrap();
        let namespace = self.namespaces().get(&self.namespace).await.unwrap();
        let mut volume = self.site.volumes().get(&self.volume_name(name)).await.unwrap();
        volume.annotations_mut().insert(OWNER.into(), Owner::new(&claim, namespace.uid()).text());
        let node = self.node(name).await;
        self.delete_claim(name).await;

        let mut state = self.site.nodes.state.lock();
        let disk = state.disks.get_mut(&node).unwrap();
        let data = disk.remove(&volume.name_any()).unwrap();
        let deleted = DeletedData {
            volume: volume.name_any(),
            time: Timestamp::now(),
            path: format!("/{node}/{}", volume.name_any()),
            used_bytes: 1,
            claim: DeletedClaim::of(&volume).unwrap(),
        };
        disk.deleted.insert(deleted.time, (deleted, data));
        for holder in Roles::of(&volume).iter().flat_map(Roles::holders) {
            if !state.off.contains(holder) {
                state.disks.entry(holder.clone()).or_default().remove(&volume.name_any());
            }
        }
    }

    /// Deletes the namespace with its objects, and creates an empty one of the same name.
    pub async fn replace_namespace(&self) {
        self.stop_pod().await;
        for claim in CLAIMS {
            self.reclaim(claim).await;
        }
        let accounts = Api::<ServiceAccount>::namespaced(self.site.client.clone(), &self.namespace);
        accounts.delete("default", &Default::default()).await.unwrap();
        self.namespaces().delete(&self.namespace, &Default::default()).await.unwrap();
        let mut finalized = json!(self.namespaces().get(&self.namespace).await.unwrap());
        finalized["spec"]["finalizers"] = json!([]);
        let request = http::Request::put(format!("/api/v1/namespaces/{}/finalize", self.namespace))
            .header("content-type", "application/json")
            .body(finalized.to_string().into_bytes());
        self.site.client.request_text(request.unwrap()).await.unwrap();
        self.site.create_namespace(self.namespace.clone()).await;
    }

    async fn request(&self, user: User, claim: &str, action: Action) -> Result<Value> {
        let mut call = self.start_as(user, claim, action).await;
        let result = call.result().await;
        call.member.abort();
        result
    }

    pub async fn deleted(&self, user: User) -> Vec<Deleted> {
        let listing = self.request(user, "", Action::ListDeleted).await.unwrap();
        serde_json::from_value::<Listing>(listing).unwrap().volumes
    }

    /// Creates the claim if it is missing, as rkubectl does, and restores the entry with its companions.
    pub async fn undelete(&self, user: User, deleted: &Deleted) -> Result<()> {
        let DeletedData { claim, volume, .. } = &deleted.data;
        if self.claims().get_opt(&claim.name).await?.is_none() {
            create(self.claims(), claim.manifest(volume)).await;
        }
        self.request(user, &claim.name, restoration(deleted)).await?;
        let bound = Patch::Merge(json!({"status": {"phase": "Bound"}}));
        self.claims().patch_status(&claim.name, &PatchParams::default(), &bound).await?;
        Ok(())
    }
}

fn restoration(deleted: &Deleted) -> Action {
    Action::Replace(Source::Deleted { id: deleted.id.clone(), with: deleted.with.clone() })
}

#[tokio::test]
async fn only_an_administrator_reaches_the_data_of_an_earlier_namespace() {
    let site = Site::start().await;
    let application = site.application("b").await;
    application.write("kept").await;
    application.replace_namespace().await;

    assert!(site.namespace().await.deleted(User::Administrator).await.is_empty());
    assert!(application.deleted(User::Tenant).await.is_empty());
    let volumes = application.deleted(User::Administrator).await;
    for deleted in &volumes {
        let purge =
            application.request(User::Tenant, "", Action::Purge(vec![deleted.id.clone()])).await;
        let restore = application.undelete(User::Tenant, deleted).await;
        for error in [purge.unwrap_err(), restore.unwrap_err()] {
            assert!(error.to_string().starts_with("found no deleted volume"), "{error}");
        }
        application.undelete(User::Administrator, deleted).await.unwrap();
    }
    assert_eq!(application.read().await, "b:kept b:kept");
    assert!(application.deleted(User::Administrator).await.is_empty());
}

#[tokio::test]
async fn deleted_data_replaces_that_of_new_claims_on_another_node() {
    let site = Site::start().await;
    let application = site.application("a").await;
    application.write("kept").await;
    application.stop_pod().await;
    for claim in CLAIMS {
        application.reclaim(claim).await;
        application.create_claim(claim, "b", "1Gi").await;
    }
    application.write("new").await;
    application.start_pod().await;

    let deleted = application.deleted(User::Tenant).await.remove(0);
    let alone = Deleted { with: Default::default(), ..deleted.clone() };
    let error = application.undelete(User::Tenant, &alone).await.unwrap_err();
    assert!(error.to_string().contains("volume move log --to a"), "{error}");
    application.undelete(User::Tenant, &deleted).await.unwrap();
    assert_eq!(application.read().await, "a:kept a:kept");
    assert!(application.has_kept("data", "new"));
}

#[tokio::test]
async fn claim_must_account_for_the_size_of_the_deleted_volume() {
    let site = Site::start().await;
    let application = site.application("a").await;
    application.stop_pod().await;
    application.reclaim("data").await;
    application.create_claim("data", "a", "1Mi").await;
    let deleted = application.deleted(User::Tenant).await.remove(0);
    let error = application.undelete(User::Tenant, &deleted).await.unwrap_err();
    assert!(error.to_string().contains("has a size of 1Gi"), "{error}");
}

#[tokio::test]
async fn restore_of_a_deleted_volume_can_be_repeated_after_any_failed_task() {
    let site = Site::start().await;
    for task in 0.. {
        let application = site.application("a").await;
        application.write("kept").await;
        application.stop_pod().await;
        application.reclaim("data").await;
        let deleted = application.deleted(User::Tenant).await.remove(0);
        let reached = site.nodes.intercept(task);
        let fail = async {
            reached.await.unwrap().send(Response::CloseBeforeEffect).unwrap();
            std::future::pending().await
        };
        let has_ended = tokio::select! {
            result = application.undelete(User::Tenant, &deleted) => result.is_ok(),
            never = fail => never,
        };
        if !has_ended {
            application.undelete(User::Tenant, &deleted).await.unwrap();
        }
        assert_eq!(application.read().await, "a:kept a:kept");
        // The first tasks list both nodes, of which only one matters.
        if has_ended && task > 1 {
            break;
        }
    }
}

#[tokio::test]
async fn purge_erases_one_claim_with_its_previous_data_and_names_unknown_nodes() {
    let site = Site::start().await;
    let application = site.application("a").await;
    application.write("replaced").await;
    application.run("data", Action::Replace(Source::Archive)).await;
    application.stop_pod().await;
    for claim in CLAIMS {
        application.reclaim(claim).await;
    }
    assert!(application.has_kept("data", "replaced"));
    let id = application.deleted(User::Tenant).await.remove(0).id;
    application.request(User::Tenant, "", Action::Purge(vec![id])).await.unwrap();
    assert!(!application.has_kept("data", "replaced"));
    let [remaining] = &application.deleted(User::Tenant).await[..] else { panic!("one volume") };
    assert_eq!(remaining.data.claim.name, "log");

    site.nodes.state.lock().off.insert("a".into());
    let listing: Listing = application.call("", Action::ListDeleted).await;
    assert_eq!(Vec::from_iter(listing.unknown.keys()), ["a", "down"]);
}
