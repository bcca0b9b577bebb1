//! The command line of `rkube token`.

use super::AdminArgs;
use clap::{Args, Subcommand, ValueEnum};
use rkube_api::duration::parse_flag;
use std::time::Duration;

/// `rkube token`
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Make a token and print it
    Create(TokenCreateArgs),
    /// Show the tokens, without their secrets
    List(AdminArgs),
    /// Make tokens useless; who has joined with them stays
    Delete(TokenDeleteArgs),
}

/// `rkube token create`
#[derive(Clone, Debug, Args)]
pub struct TokenCreateArgs {
    #[command(flatten)]
    pub admin: AdminArgs,
    /// Who may join with it; who may join as a member gets the cluster's keys [default: any]
    #[arg(long, value_enum)]
    pub role: Option<TokenRole>,
    /// The one node that it is for, which may take the place of one that is alive, and a member's
    /// address; implies --role node
    #[arg(long, value_name = "NAME")]
    pub node: Option<String>,
    /// How long it is good, as in 90m or 1h30m; 0 for ever
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse_flag)]
    pub ttl: Duration,
    /// What it is for, to be read in the list
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub description: String,
}

/// `rkube token delete`
#[derive(Clone, Debug, Args)]
pub struct TokenDeleteArgs {
    #[command(flatten)]
    pub admin: AdminArgs,
    /// The tokens, or their ids: what stands before the point
    #[arg(required = true, value_name = "ID")]
    pub tokens: Vec<String>,
}

/// What a token is good for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum TokenRole {
    /// Nodes (`rkube agent`) and members of the control plane (`rkube server --join`).
    Any,
    /// Nodes.
    Node,
}

impl TokenRole {
    /// As the API has it.
    pub fn name(self) -> &'static str {
        match self {
            TokenRole::Any => "any",
            TokenRole::Node => "node",
        }
    }
}
