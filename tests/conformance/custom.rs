//! Per-test CustomResourceDefinitions for the webhook tests.

use crate::pod_hooks::create;
use crate::world::TestContext;
use anyhow::Result;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{Api, ApiResource, DeleteParams, DynamicObject};
use kube::core::GroupVersionKind;
use kube_runtime::{conditions::is_crd_established, wait::await_condition};
use serde_json::{Value, json};

/// A namespaced custom resource in a per-test group, served in versions v1 and v2.
pub struct Custom {
    pub group: String,
    pub plural: String,
    pub kind: String,
    definitions: Api<CustomResourceDefinition>,
}

/// Versions v1 and v2 with their schemas. `stored` is the index of the storage version.
pub fn versions(schemas: [Value; 2], stored: usize) -> Value {
    let version = |number: usize| {
        json!({"name": format!("v{}", number + 1), "served": true, "storage": number == stored,
            "schema": {"openAPIV3Schema": schemas[number]}})
    };
    json!([version(0), version(1)])
}

/// A schema that accepts any object.
pub fn anything() -> Value {
    json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true})
}

impl Custom {
    /// Creates the CRD and waits until it is served.
    pub async fn define(ctx: &TestContext<'_>, versions: Value, conversion: Value) -> Result<Self> {
        let definitions: Api<CustomResourceDefinition> = Api::all(ctx.client.clone());
        let group = format!("{}.example.com", ctx.namespace());
        let custom =
            Custom { plural: "e2e-tests".into(), kind: "E2eTest".into(), group, definitions };
        let definition = json!({"metadata": {"name": custom.name()}, "spec": {
            "group": custom.group, "scope": "Namespaced", "versions": versions,
            "conversion": conversion,
            "names": {"plural": custom.plural, "singular": "e2e-test", "kind": custom.kind,
                "listKind": "E2eTestList"}}});
        create(&custom.definitions, definition).await?;
        await_condition(custom.definitions.clone(), &custom.name(), is_crd_established()).await?;
        Ok(custom)
    }

    pub fn name(&self) -> String {
        format!("{}.{}", self.plural, self.group)
    }

    pub fn definitions(&self) -> &Api<CustomResourceDefinition> {
        &self.definitions
    }

    /// The API for this version in the test's namespace.
    pub fn objects(&self, ctx: &TestContext<'_>, version: &str) -> Api<DynamicObject> {
        let kind = GroupVersionKind::gvk(&self.group, version, &self.kind);
        let resource = ApiResource::from_gvk_with_plural(&kind, &self.plural);
        Api::namespaced_with(ctx.client.clone(), ctx.namespace(), &resource)
    }

    /// Builds a custom object with these fields.
    pub fn object(&self, version: &str, name: &str, fields: Value) -> DynamicObject {
        let kind = GroupVersionKind::gvk(&self.group, version, &self.kind);
        let resource = ApiResource::from_gvk_with_plural(&kind, &self.plural);
        DynamicObject::new(name, &resource).data(fields)
    }

    pub async fn remove(&self) -> Result<()> {
        self.definitions.delete(&self.name(), &DeleteParams::default()).await?;
        Ok(())
    }
}
