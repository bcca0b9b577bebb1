//! Signs tokens and certificates for controllers, which have no access to the cluster's keys.

use crate::certificates::due;
use crate::core::Core;
use crate::identity::service_account_user;
use crate::service_account::claims::{Claims, LEGACY_ISSUER, ObjectRef};
use futures::future::BoxFuture;
use jiff::Timestamp;
use rkube_api::ApiError;
use rkube_api::authority::{Account, Authority, CsrAction};
use serde_json::Value;

impl Authority for Core {
    fn certificate(&self) -> String {
        self.pki().bundle()
    }

    fn changed(&self) -> BoxFuture<'static, ()> {
        Box::pin(self.keys.changed())
    }

    fn is_current(&self, token: &str) -> bool {
        self.keys.now().token_key.verify(token).is_some()
    }

    fn token(&self, account: &Account, secret: &str) -> Result<String, ApiError> {
        let claims = Claims {
            issuer: LEGACY_ISSUER.into(),
            subject: service_account_user(&account.namespace, &account.name),
            namespace: account.namespace.clone(),
            account: account.name.clone(),
            account_uid: account.uid.clone(),
            secret: Some(ObjectRef { name: secret.into(), uid: String::new() }),
            ..Claims::default()
        };
        self.keys.now().token_key.sign(&claims.to_value(0))
    }

    fn next_action(&self, request: &Value) -> CsrAction {
        due::next_action(request)
    }

    fn sign(&self, request: &Value) -> Result<String, ApiError> {
        due::certificate(&self.pki(), request, Timestamp::now().as_second())
    }
}
