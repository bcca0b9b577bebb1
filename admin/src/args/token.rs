//! The arguments of `rkube token`.

use super::AdminArgs;
use clap::{Args, Subcommand, ValueEnum};
use rkube_api::duration::parse_flag;
use std::time::Duration;

/// `rkube token`
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a join token and print it
    Create(TokenCreateArgs),
    /// List join tokens without their secrets
    List(AdminArgs),
    /// Delete join tokens; nodes and members that have already joined are not affected
    Delete(TokenDeleteArgs),
}

/// `rkube token create`
#[derive(Clone, Debug, Args)]
pub struct TokenCreateArgs {
    #[command(flatten)]
    pub admin: AdminArgs,
    /// Role that the token may join as; defaults to node. A machine that joins as a member receives
    /// the cluster's keys
    #[arg(long, value_enum)]
    pub role: Option<TokenRole>,
    /// Restrict the token to this node name. The node may then replace a live node of that name and
    /// use a member's IP address.
    #[arg(long, value_name = "NAME")]
    pub node: Option<String>,
    /// Lifetime of the token, such as 90m or 1h30m; 0 means that it never expires
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse_flag)]
    pub ttl: Duration,
    /// Description to show in `rkube token list`
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub description: String,
}

/// `rkube token delete`
#[derive(Clone, Debug, Args)]
pub struct TokenDeleteArgs {
    #[command(flatten)]
    pub admin: AdminArgs,
    /// Tokens or token IDs; the ID is the part before the dot
    #[arg(required = true, value_name = "ID")]
    pub tokens: Vec<String>,
}

/// The roles that a token may join as.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum TokenRole {
    /// Nodes (`rkube agent`) and control plane members (`rkube server --join`).
    Any,
    /// Nodes only.
    Node,
}

impl TokenRole {
    /// The name of the role in the API.
    pub fn name(self) -> &'static str {
        match self {
            TokenRole::Any => "any",
            TokenRole::Node => "node",
        }
    }
}
