//! What the operator can do with a site, and what the site shows.

use anyhow::Result;
use jiff::Timestamp;
use std::collections::BTreeMap;
use std::time::Duration;

/// The name of a machine and of its node.
pub type Machine = char;
/// The text in each of [`CLAIMS`].
pub type Contents = [String; 2];

pub const CLAIMS: [&str; 2] = ["data", "log"];
/// The first three form the cluster at the start. The others are blank and off.
pub const MACHINES: [Machine; 5] = ['a', 'b', 'c', 'd', 'e'];
/// The only member, which is also a node. It is never off for longer than a reboot.
pub const CONTROL_PLANE: Machine = 'a';
/// The only machine of a rehearsal.
pub const SPARE: Machine = 'x';

/// The kind of an application's volumes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Class {
    Plain,
    Standby,
    /// With `failover: manual`.
    ManualStandby,
    /// Only the first claim has a standby copy.
    Mixed,
}

impl Class {
    /// The StorageClass of each claim. A world creates `automatic` and `manual`.
    pub fn names(self) -> [&'static str; 2] {
        match self {
            Class::Plain => ["local", "local"],
            Class::Standby => ["automatic", "automatic"],
            Class::ManualStandby => ["manual", "manual"],
            Class::Mixed => ["automatic", "local"],
        }
    }
}

/// What becomes of a machine when the cluster is restored.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fate {
    /// It joins with its disk.
    Survives,
    /// A blank machine joins under its name.
    Blank,
    /// It keeps its disk, and may be switched on later.
    Off,
}

/// The argument of `volume restore`.
#[derive(Clone, Copy)]
pub enum Source<'a> {
    Newest,
    /// The ID of a backup of the first claim.
    Backup(&'a str),
    Previous,
    Lost,
}

#[derive(Clone, Copy, Debug)]
pub struct Failover {
    pub time: Timestamp,
    pub copied_at: Timestamp,
}

/// The state of one application.
#[derive(Debug, Default)]
pub struct Observation {
    /// The node of the first claim.
    pub node: Machine,
    /// Whether a claim says `lost` or `unreadable`.
    pub is_lost: bool,
    /// Whether a claim says `unreadable`, so that its node still has the volume.
    pub is_unreadable: bool,
    /// Whether the claims are on different nodes.
    pub is_divided: bool,
    /// Whether each claim says `covered`.
    pub covered: [bool; 2],
    /// What the pods that started since the previous observation found.
    pub started: Vec<Contents>,
    /// What the running pod finds now.
    pub running: Option<Contents>,
    /// The latest one that the first claim records.
    pub failover: Option<Failover>,
    /// The message in the first claim's standby status.
    pub standby_message: String,
    /// Whether the leader has yet to complete the last step.
    pub is_busy: bool,
}

/// A site. `application` is an index. A method returns a `Result` if it executes a command that the cluster may reject,
/// and then has the command's output or error.
pub trait World {
    /// Creates an application with empty claims.
    fn create(&mut self, application: usize, class: Class, node: Machine);
    /// Lets the cluster work. Returns false if it has had enough attempts or time since the step.
    fn wait(&mut self, attempts: usize, elapsed: Duration) -> bool;
    fn observe(&mut self) -> Vec<Observation>;
    /// Reads the backup that `volume restore` would select for each claim, without changing anything.
    fn read_backups(&mut self, application: usize) -> [Result<String>; 2];

    /// Writes through the running pod, and syncs.
    fn write(&mut self, application: usize, text: &str);
    fn expand(&mut self, application: usize);
    fn back_up(&mut self, application: usize) -> Result<String>;
    fn verify(&mut self, application: usize, claim: usize) -> Result<String>;
    fn restore(&mut self, application: usize, source: Source) -> Result<String>;
    fn relocate(&mut self, application: usize, to: Machine) -> Result<String>;
    fn promote(&mut self, application: usize) -> Result<String>;
    fn discard_diverged(&mut self, application: usize) -> Result<String>;
    /// Deletes a file of the claim's repository.
    fn damage_pack(&mut self, application: usize, claim: usize);

    /// Drains a node with `--move-volumes`, and uncordons it.
    fn drain(&mut self, machine: Machine) -> Result<String>;
    fn cut_power(&mut self, machine: Machine);
    fn switch_on(&mut self, machine: Machine);
    /// Erases the volumes of a machine that is off. Its standby roles may be on another disk.
    fn erase_volumes(&mut self, machine: Machine, keeps_roles: bool);
    fn delete_node(&mut self, machine: Machine);

    fn back_up_objects(&mut self);
    /// Replaces the cluster with one from the last backup of its objects. If `removes_nodes`, the former Node objects
    /// are gone before other machines join.
    fn restore_cluster(&mut self, fates: &BTreeMap<Machine, Fate>, removes_nodes: bool);
    /// Restores a copy of the cluster on [`SPARE`], which cannot reach the other machines. All methods concern that copy
    /// until the rehearsal ends.
    fn begin_rehearsal(&mut self, has_backup_flags: bool);
    fn end_rehearsal(&mut self);

    /// `None` if the steps that need them never occur in this world.
    fn accidents(&mut self) -> Option<&mut dyn Accidents> {
        None
    }
}

/// The accidents that only a world with fake nodes has, because it controls the time and the nodes' reads.
pub trait Accidents {
    /// Deletes an application's namespace, and gives its name to another tenant.
    fn delete_namespace(&mut self, application: usize);
    /// Whether that tenant can list or restore any data of the application.
    fn is_exposed(&mut self, application: usize) -> bool;
    /// Restores the application's claims as an administrator.
    fn undo_deletion(&mut self, application: usize) -> Result<()>;

    fn empty_bucket(&mut self);
    /// Lets the leader list all repositories, and waits for the backups that follow.
    fn pass_hour(&mut self);
    /// Whether each claim reports that it has lost backups.
    fn reports_loss(&mut self, application: usize) -> [bool; 2];
    fn accept_loss(&mut self, application: usize);

    /// Starts an unrelated cluster with the same location, passphrase and claims, and lets it try a backup. Returns whether
    /// the location has changed.
    fn start_second_cluster(&mut self) -> bool;
    /// Makes the next read of a node's mounts fail, or withdraws that.
    fn fail_next_read(&mut self, fails: bool);
}
