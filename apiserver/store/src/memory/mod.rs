//! The objects in memory: the persistent tree, their compressed JSON, and the views of one revision.

pub mod root;
pub mod text;
pub mod view;
pub mod view_cache;
