//! What a node can run short of.

use std::fmt;

/// Something of which there is less and less, in the order in which it is seen to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Signal {
    /// Memory that can be had without ending anything.
    Memory,
    /// Free bytes where pods write.
    NodeFs,
    /// Free inodes there.
    NodeFsInodes,
    /// Free bytes where images lie.
    ImageFs,
    /// Free inodes there.
    ImageFsInodes,
    /// Processes that can still be started.
    Pids,
}

/// All of them, with their names in settings.
const NAMES: [(Signal, &str); 6] = [
    (Signal::Memory, "memory.available"),
    (Signal::NodeFs, "nodefs.available"),
    (Signal::NodeFsInodes, "nodefs.inodesFree"),
    (Signal::ImageFs, "imagefs.available"),
    (Signal::ImageFsInodes, "imagefs.inodesFree"),
    (Signal::Pids, "pid.available"),
];

impl Signal {
    /// The signal of a name.
    ///
    /// # Errors
    /// Lists the names that there are.
    pub fn named(name: &str) -> Result<Self, String> {
        let found = NAMES.iter().find(|(_, known)| *known == name).map(|(signal, _)| *signal);
        let all = || NAMES.map(|(_, known)| known).join(", ");
        found.ok_or_else(|| {
            format!("unsupported eviction signal {name:?}; supported signals are {}", all())
        })
    }

    /// What pods use up, as their resources call it.
    pub fn resource(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::NodeFs | Self::ImageFs => "ephemeral-storage",
            Self::NodeFsInodes | Self::ImageFsInodes => "inodes",
            Self::Pids => "pids",
        }
    }

    /// The condition of the node that tells of it.
    pub fn pressure(self) -> Pressure {
        match self {
            Self::Memory => Pressure::Memory,
            Self::Pids => Pressure::Pids,
            _ => Pressure::Disk,
        }
    }

    /// Whether removing images and dead containers helps.
    pub fn is_of_disk(self) -> bool {
        self.pressure() == Pressure::Disk
    }
}

impl fmt::Display for Signal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = NAMES.iter().find(|(signal, _)| signal == self).map_or("", |(_, name)| name);
        f.write_str(name)
    }
}

/// A condition of the node under which it takes fewer pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    Memory,
    Disk,
    Pids,
}

impl Pressure {
    /// The condition's type.
    pub fn condition(self) -> &'static str {
        match self {
            Self::Memory => "MemoryPressure",
            Self::Disk => "DiskPressure",
            Self::Pids => "PIDPressure",
        }
    }
}
