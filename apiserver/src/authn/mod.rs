//! Authentication by bearer token, and impersonation. [`crate::identity`] reads client certificates.

pub mod bearer;
pub mod impersonate;
pub mod join_token;
pub mod user_token;
pub mod users;
