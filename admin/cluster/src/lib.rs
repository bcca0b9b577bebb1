//! `rkubectl cluster`: installs, extends, upgrades and restores a cluster over the system's `ssh`.
//!
//! These commands change nothing through the API directly: they run `rkube` and `rkubectl` on the machines, so they also work through
//! a jump host. Each derives its remaining steps from what it finds, so it can be repeated after an interruption.

mod access;
mod backup;
mod backups;
mod encryption;
mod facts;
mod flags;
mod join;
mod kubeconfig;
mod machine;
mod network;
mod objects;
mod package;
mod passphrase;
mod reboot;
mod recover;
mod remove;
mod restore;
mod site;
mod ssh;
mod upgrade;
mod workloads;

use rkube_cli::context::Context;
use rkube_cli::error::Result;

#[derive(clap::Subcommand, Debug)]
pub enum ClusterCommand {
    /// Install rkube on machines, join them, and add the cluster to your kubeconfig
    #[command(after_help = "Examples:
  # Create a cluster that tolerates the failure of one machine
  rkubectl cluster create a b c

  # Use the machines' private addresses, and encrypt the pods' traffic
  rkubectl cluster create ann@a=10.0.0.1 ann@b=10.0.0.2 -- --pod-network wireguard")]
    Create(join::CreateArgs),
    /// Install rkube on machines, and join them to the cluster
    #[command(after_help = "Examples:
  # Add a machine that only runs pods
  rkubectl cluster add d --agent")]
    Add(join::AddArgs),
    /// Drain a machine, remove it from the cluster, and uninstall rkube with its data
    #[command(after_help = "Examples:
  # Move the volumes of d to other machines, and remove it
  rkubectl cluster remove d --move-volumes")]
    Remove(remove::RemoveArgs),
    /// Install a new version on one machine at a time; containers keep running
    #[command(after_help = "Examples:
  # Upgrade to the packages in a directory
  rkubectl cluster upgrade --package target/package")]
    Upgrade(upgrade::UpgradeArgs),
    /// Reboot one machine at a time, after moving the pods that can move
    #[command(after_help = "Examples:
  # Install the updates of all machines
  rkubectl cluster reboot --run 'apt-get update; apt-get -y upgrade'")]
    Reboot(reboot::RebootArgs),
    /// Encrypt the pods' traffic between nodes with public addresses, as a new cluster does
    #[command(after_help = "Examples:
  # Install and test WireGuard; after a failure, the nodes keep their transport
  rkubectl cluster encrypt")]
    Encrypt,
    /// Enable scheduled backups of the cluster's objects and volumes, or create them now
    #[command(after_help = "Examples:
  # Back up to a bucket, with the AWS_* credentials of this shell
  rkubectl cluster backup https://s3.example.com/bucket/site --passphrase-file passphrase

  # Back up the volumes, the objects and the images now
  rkubectl cluster backup --now")]
    Backup(backup::BackupArgs),
    /// List the backups of the cluster's objects and volumes
    #[command(after_help = "Examples:
  # Show what a restore can use
  rkubectl cluster backups")]
    Backups,
    /// Install rkube on new machines, and restore a cluster's objects, volumes and images from its backups
    #[command(after_help = "Examples:
  # Recover a site from a bucket, with the AWS_* credentials of this shell
  rkubectl cluster restore https://s3.example.com/bucket/site a b c --passphrase-file passphrase

  # Test the backups on a spare machine, while the site runs
  rkubectl cluster restore https://s3.example.com/bucket/site x --passphrase-file passphrase --rehearse")]
    Restore(restore::RestoreArgs),
    /// Continue on one member after a majority of the members is permanently lost
    #[command(after_help = "Examples:
  # Make c the only member, remove the others, and bring their volumes back
  rkubectl cluster recover c")]
    Recover(recover::RecoverArgs),
    /// Add a cluster to your kubeconfig, or renew its administrator's certificate there
    #[command(after_help = "Examples:
  # Get access to the cluster of which a is a member
  rkubectl cluster kubeconfig a")]
    Kubeconfig(kubeconfig::KubeconfigArgs),
}

pub async fn run(ctx: &Context, command: ClusterCommand) -> Result<()> {
    let login = &ssh::Login::new(&ctx.io);
    match command {
        ClusterCommand::Create(args) => join::create(ctx, login, &args).await,
        ClusterCommand::Add(args) => join::add(ctx, login, &args).await,
        ClusterCommand::Remove(args) => remove::run(ctx, login, &args).await,
        ClusterCommand::Upgrade(args) => upgrade::run(ctx, login, &args).await,
        ClusterCommand::Reboot(args) => reboot::run(ctx, login, &args).await,
        ClusterCommand::Encrypt => encryption::run(ctx, login).await,
        ClusterCommand::Backup(args) => backup::run(ctx, login, &args).await,
        ClusterCommand::Backups => backups::list(ctx, login).await,
        ClusterCommand::Restore(args) => restore::run(ctx, login, &args).await,
        ClusterCommand::Recover(args) => recover::run(ctx, login, &args).await,
        ClusterCommand::Kubeconfig(args) => kubeconfig::run(ctx, login, &args).await,
    }
}
