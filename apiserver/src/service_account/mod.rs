//! Service account tokens: signing, claims and validation.
//!
//! A token is a JWT (ES256) with upstream's claims. Its signature only proves that this cluster issued it. It is valid
//! as long as the ServiceAccount, and the Pod, Secret or Node that it is bound to, exist with the UIDs in the token.

pub mod claims;
mod key;

pub use claims::identify;
pub use key::TokenKey;
