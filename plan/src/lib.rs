//! Runs the controllers and the scheduler on a copy of the state, and reports the outcome.
