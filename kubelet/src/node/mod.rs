//! The node as the API sees it: registered, alive (lease), and in this state (status).

pub mod images;
pub mod lease;
pub mod machine;
mod prerequisites;
pub mod register;
pub mod status;
