//! Deletes namespaces and backups in the fake world, starts a second cluster, and fails reads.

use super::second_cluster;
use super::world::FakeWorld;
use crate::coverage::has_recovered;
use crate::site::{CLAIMS, User};
use anyhow::{Result, ensure};
use rkube_testing::volumes::Accidents;
use rkube_wire::volumes::Action;

impl Accidents for FakeWorld {
    fn delete_namespace(&mut self, application: usize) {
        self.run(async |cluster| {
            cluster.application(application).replace_namespace().await;
            cluster.workloads[application].kill();
        });
    }

    fn is_exposed(&mut self, application: usize) -> bool {
        self.run(async |cluster| {
            let application = cluster.application(application);
            let mut is_exposed = !application.deleted(User::Tenant).await.is_empty();
            for deleted in application.deleted(User::Administrator).await {
                is_exposed |= application.undelete(User::Tenant, &deleted).await.is_ok();
            }
            is_exposed
        })
    }

    fn undo_deletion(&mut self, application: usize) -> Result<()> {
        self.run(async |cluster| {
            let application = cluster.application(application);
            let volumes = application.deleted(User::Administrator).await;
            ensure!(volumes.len() == CLAIMS.len(), "the nodes have kept {volumes:?}");
            for deleted in &volumes {
                application.undelete(User::Administrator, deleted).await?;
            }
            Ok(())
        })
    }

    fn empty_bucket(&mut self) {
        self.run(async |cluster| {
            let mut state = cluster.site.nodes.state.lock();
            state.repositories.clear();
            state.missing_packs.clear();
        });
    }

    fn pass_hour(&mut self) {
        self.run(async |cluster| {
            let applications = Vec::from_iter(
                (0..cluster.workloads.len()).map(|index| cluster.application(index)),
            );
            for application in &applications {
                application.pass_hour().await;
            }
            let recovered = async {
                for application in &applications {
                    application.until(has_recovered).await;
                }
                cluster.site.activity.await_idle().await;
            };
            cluster.lead_until(recovered).await;
        });
    }

    fn reports_loss(&mut self, application: usize) -> [bool; 2] {
        CLAIMS.map(|claim| {
            self.run(async |cluster| {
                cluster.application(application).status(claim).await.loss.is_some()
            })
        })
    }

    fn accept_loss(&mut self, application: usize) {
        self.run(async |cluster| {
            for claim in CLAIMS {
                cluster.perform(application, claim, Action::AcceptLoss).await.unwrap();
            }
        });
    }

    fn start_second_cluster(&mut self) -> bool {
        self.run(async |cluster| second_cluster::writes_beside(&cluster.site).await)
    }

    fn fail_next_read(&mut self, fails: bool) {
        self.run(async |cluster| cluster.site.nodes.state.lock().fails_next_read = fails);
    }
}
