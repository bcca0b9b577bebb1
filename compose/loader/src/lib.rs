//! Loads Compose files as Docker Compose does.
