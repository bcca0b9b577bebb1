//! Feeds a store from a list and watch.

use super::{Store, Stored, Trimmed};
use crate::list_watch::{Event, ListWatch};
use std::fmt::Debug;

/// Applies the events of `objects` to `store` indefinitely. `resource` names the kind in logs.
pub(super) async fn feed<K>(
    store: Store<K>,
    mut objects: ListWatch<Trimmed<K>>,
    resource: &str,
) -> !
where
    K: Stored + kube::Resource + Debug,
{
    loop {
        match objects.next().await {
            Event::Listed { items, skipped, .. } => {
                store.delete_unlisted(&items, &skipped);
                for object in items {
                    store.keep(object);
                    // The tasks that the handlers wake can start before a long list is stored.
                    tokio::task::coop::consume_budget().await;
                }
                store.mark_synced();
            }
            Event::Undecodable(_) => {}
            Event::Applied(object) => store.keep(object),
            Event::Deleted(object) => store.delete(&object.0),
            Event::Failed(error) => {
                tracing::warn!(resource, %error, "watch failed, will retry");
            }
        }
    }
}
