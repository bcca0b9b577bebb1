//! Tests with clients: kubectl, client libraries, browsers, the console, `plan`, `why` and the README's commands.

pub mod browser;
pub mod clients;
pub mod console;
pub mod kubectl;
pub mod plan;
pub mod readme;
pub mod why;
