//! The history API, which reads this member's journal: the changes of objects, and the state at a time.
//!
//! [`rkube_wire::history`] defines the requests and responses. Each function here takes an [`Access`], and returns
//! only what that access allows.

mod access;
mod changes;
mod path;
mod scan;
mod state;
mod writes;

pub use access::Access;
pub use changes::{changes, last_deleted, versions};
pub use path::Target;
pub use state::{check_time, mark_redacted, objects_at};
