//! Resource usage of the node, its pods and their containers: measured on demand, and served in the formats that
//! kubelet clients read. Only [`day`], [`almost_full`] and [`process_limits`] measure at an interval.

pub mod almost_full;
mod cadvisor;
pub mod day;
mod exposition;
mod measure;
pub mod process_limits;
mod rates;
mod resource;
mod summary;
mod volumes;

pub use cadvisor::cadvisor;
pub use measure::{Container, Pod, measure};
pub use rates::Rates;
pub use resource::resource;
pub use summary::summary;
pub use volumes::{Amount, VolumeUsage, register, volumes};
