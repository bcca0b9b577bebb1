//! `rkube agent`: runs a node.

use crate::cli::{AgentArgs, ServerArgs};
use crate::shutdown;
use anyhow::Result;
use futures::TryFutureExt;
use rkube_apiserver::ApiServer;
use rkube_node::Node;
use rkube_process::Tasks;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const TOKEN_TTL: Duration = Duration::from_secs(600);
const TOKEN_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Runs until SIGTERM or SIGINT. Containers keep running after the agent exits.
pub async fn run(args: AgentArgs) -> Result<()> {
    let stop = shutdown::token()?;
    let check = rkube_node::ensure_original(&args.node, &args.data.data_dir, false);
    let Some(checked) = stop.run_until_cancelled(check).await else { return Ok(()) };
    checked?;
    let node = Node::new(&args.node, &args.data.data_dir, args.server)?;
    node.run(args.token.as_deref(), &Tasks::default(), stop).await
}

/// Runs the node inside a server's process. The node joins like any other, with a token that is
/// created here once the control plane has a quorum.
pub fn run_embedded(
    args: &ServerArgs,
    server: &Arc<ApiServer>,
    stop: CancellationToken,
) -> impl Future<Output = ()> + Send + 'static {
    let url = format!("https://127.0.0.1:{}", args.secure_port);
    let server = Arc::clone(server);
    let node = args.node.clone();
    let data_dir = args.data.data_dir.clone();
    async move {
        let tasks = server.diagnostics().node_tasks();
        let run = async || {
            let node = Node::new(&node, &data_dir, vec![url.clone()])?;
            let token = if node.has_joined(&server.ca_pem())? {
                None
            } else {
                tokio::select! {
                    token = create_join_token(&server) => Some(token),
                    () = stop.cancelled() => return Ok(()),
                }
            };
            node.run(token.as_deref(), &tasks, stop.clone()).await
        };
        let run = || run().map_err(|error: anyhow::Error| format!("{error:#}"));
        tasks.run("node", run).await;
    }
}

/// Creates a join token for the embedded node, retrying until the control plane has a quorum.
async fn create_join_token(server: &Arc<ApiServer>) -> String {
    loop {
        match server.create_token(TOKEN_TTL).await {
            Ok(token) => return token,
            Err(error) => {
                tracing::warn!(%error, "failed to create a join token for this node, will retry")
            }
        }
        tokio::time::sleep(TOKEN_RETRY_DELAY).await;
    }
}
