//! Opens the store in a data directory and operates on a stopped one. Server startup and the offline commands share
//! this module.

use crate::config::ApiServerConfig;
use crate::pki::authority;
use crate::pki::member_file::{ListedMember, MemberFile, State};
use crate::start_error::StartError;
use rkube_store::{Bootstrap, Retention, StoreConfig};

pub use rkube_store::{
    Identity, LogEnd, Member, MemberInfo, REVISIONS_SKIPPED, Role, Store, add_key, check_key,
    log_end, recover,
};

/// The information that this member advertises to the others.
pub fn member_info(config: &ApiServerConfig) -> MemberInfo {
    MemberInfo {
        name: config.member_name.clone(),
        peer_address: authority(config.advertise_address, config.peer_port),
        api_url: format!("https://{}", authority(config.advertise_address, config.secure_port)),
        version: rkube_process::version::of_member(),
        ..MemberInfo::default()
    }
}

/// The store's configuration, based on the member recorded in the data directory.
///
/// # Errors
///
/// If the member was removed from its cluster.
pub fn settings(config: &ApiServerConfig) -> Result<StoreConfig, StartError> {
    member_in(config)?;
    let mut settings = StoreConfig::new(config.store_dir());
    if let Some(file) = MemberFile::load(&config.store_dir())? {
        settings.bootstrap = Bootstrap::Join(file.identity());
        settings.seeds = file.members.into_iter().map(seed).collect();
    }
    settings.encryption_key = config.encryption_key.clone();
    settings.info = member_info(config);
    settings.history_age = config.watch_history;
    settings.journal =
        Retention { max_age: config.history_max_age, max_bytes: config.history_max_bytes };
    Ok(settings)
}

fn seed(listed: ListedMember) -> Member {
    let ListedMember { id, name, peer_address } = listed;
    let info = MemberInfo { name, peer_address, ..MemberInfo::default() };
    Member { id: id.0, role: Role::Voter, info }
}

/// The member in a data directory, including one that has joined but never started.
///
/// # Errors
///
/// If the files cannot be read, or the member was removed from its cluster.
pub fn member_in(config: &ApiServerConfig) -> Result<Option<Identity>, StartError> {
    let dir = config.store_dir();
    if let Some(member) = MemberFile::load(&dir)? {
        if member.state == State::Removed {
            let id = member.member_id;
            let dir = config.data_dir.clone();
            return Err(StartError::Removed { id, dir });
        }
        return Ok(Some(member.identity()));
    }
    rkube_store::existing(&dir).map_err(|e| StartError::Store(Box::new(e)))
}
