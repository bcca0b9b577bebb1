//! The history API: who changed which object, and when.
