//! Eviction signals and the node conditions that they map to.

use std::fmt;

/// An eviction signal, in order of urgency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Signal {
    /// Available memory.
    Memory,
    /// Free bytes on the filesystem that pods write to.
    NodeFs,
    /// Free inodes on that filesystem.
    NodeFsInodes,
    /// Free bytes on the image filesystem.
    ImageFs,
    /// Free inodes on the image filesystem.
    ImageFsInodes,
    /// Available PIDs.
    Pids,
}

/// All signals, with their names in the settings.
const NAMES: [(Signal, &str); 6] = [
    (Signal::Memory, "memory.available"),
    (Signal::NodeFs, "nodefs.available"),
    (Signal::NodeFsInodes, "nodefs.inodesFree"),
    (Signal::ImageFs, "imagefs.available"),
    (Signal::ImageFsInodes, "imagefs.inodesFree"),
    (Signal::Pids, "pid.available"),
];

impl Signal {
    /// Parses a signal name.
    ///
    /// # Errors
    /// Lists the supported names.
    pub fn named(name: &str) -> Result<Self, String> {
        let found = NAMES.iter().find(|(_, known)| *known == name).map(|(signal, _)| *signal);
        let all = || NAMES.map(|(_, known)| known).join(", ");
        found.ok_or_else(|| {
            format!("unsupported eviction signal {name:?}; supported signals are {}", all())
        })
    }

    /// The resource name of the signal.
    pub fn resource(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::NodeFs | Self::ImageFs => "ephemeral-storage",
            Self::NodeFsInodes | Self::ImageFsInodes => "inodes",
            Self::Pids => "pids",
        }
    }

    /// The resource in a message for users.
    pub fn noun(self) -> &'static str {
        match self {
            Self::Memory | Self::NodeFsInodes | Self::ImageFsInodes => self.resource(),
            Self::NodeFs | Self::ImageFs => "disk space",
            Self::Pids => "process IDs",
        }
    }

    /// The node condition that the signal maps to.
    pub fn pressure(self) -> Pressure {
        match self {
            Self::Memory => Pressure::Memory,
            Self::Pids => Pressure::Pids,
            _ => Pressure::Disk,
        }
    }

    /// Whether removing images and dead containers reclaims this resource.
    pub fn is_disk_signal(self) -> bool {
        self.pressure() == Pressure::Disk
    }
}

impl fmt::Display for Signal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = NAMES.iter().find(|(signal, _)| signal == self).map_or("", |(_, name)| name);
        f.write_str(name)
    }
}

/// A node pressure condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    Memory,
    Disk,
    Pids,
}

impl Pressure {
    /// The type of the node condition.
    pub fn condition(self) -> &'static str {
        match self {
            Self::Memory => "MemoryPressure",
            Self::Disk => "DiskPressure",
            Self::Pids => "PIDPressure",
        }
    }
}
