//! The attach/detach controller: attaches CSI volumes to the nodes whose pods use them, and detaches them.
//!
//! It creates and deletes VolumeAttachments, named as upstream names them, which the driver's attacher acts on. A node
//! reports in `volumesInUse` what it may have mounted, and this controller reports in `volumesAttached` what the node
//! may mount. Each writes its list before it reads the other's, so a volume is never detached while a reachable node
//! starts to use it.

mod controller;
mod plan;
#[cfg(test)]
mod sim;
#[cfg(test)]
mod tests;

pub(crate) use controller::start;
