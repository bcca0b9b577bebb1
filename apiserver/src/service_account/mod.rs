//! Service accounts: their tokens, what the tokens say, and how long they are believed.
//!
//! A token is a JWT (ES256) with upstream's claims. Its signature only proves that this cluster made
//! it; it is good as long as the ServiceAccount, and the Pod, Secret or Node that it is bound to, are
//! there with the uids in it.

pub mod claims;
mod key;

pub use claims::identify;
pub use key::TokenKey;
