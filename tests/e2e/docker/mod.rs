//! Tests of what replaces Docker: Compose, builds, shared images, and pods and volumes with Docker's behavior.

pub mod builds;
pub mod compose;
pub mod compose_commands;
pub mod compose_containers;
pub mod compose_domains;
pub mod compose_faults;
pub mod compose_project;
pub mod compose_releases;
pub mod compose_routes;
pub mod compose_schedules;
pub mod compose_sites;
pub mod compose_updates;
pub mod docker_commands;
pub mod docker_files;
pub mod docker_pods;
pub mod docker_volumes;
pub mod first_mistakes;
pub mod names;
pub mod one_docker;
pub mod private_registry;
pub mod random_compose;
pub mod shared_images;
mod shell;
pub mod tenants;
mod visitor;
