//! `rkube agent`: one node.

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

const TOKEN_LIFE: Duration = Duration::from_secs(600);
const TOKEN_RETRY: Duration = Duration::from_secs(1);

/// Runs until SIGTERM or SIGINT. Containers go on without it.
pub async fn run(args: AgentArgs) -> Result<()> {
    let stop = shutdown::token()?;
    let node = Node::new(&args.node, &args.data.data_dir, args.server)?;
    node.run(args.token.as_deref(), &Tasks::default(), stop).await
}

/// The node of a server's own process; it joins like any other, with a token made here once the
/// control plane has a quorum.
pub fn beside_server(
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
            let token = match node.has_joined(&server.ca_pem())? {
                true => None,
                false => tokio::select! {
                    token = own_token(&server) => Some(token),
                    () = stop.cancelled() => return Ok(()),
                },
            };
            node.run(token.as_deref(), &tasks, stop.clone()).await
        };
        let run = || run().map_err(|error: anyhow::Error| format!("{error:#}"));
        tasks.run("node", run).await;
    }
}

/// A token for this node; without a quorum it is tried again until there is one.
async fn own_token(server: &Arc<ApiServer>) -> String {
    loop {
        match server.create_token(TOKEN_LIFE).await {
            Ok(token) => return token,
            Err(error) => tracing::warn!(%error, "making a token for this node; it is tried again"),
        }
        tokio::time::sleep(TOKEN_RETRY).await;
    }
}
