//! Intentionally empty: this crate exists for its dependencies; see `Cargo.toml`.
