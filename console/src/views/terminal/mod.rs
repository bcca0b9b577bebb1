//! A view.
