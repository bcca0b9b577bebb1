//! Adds and removes members: `POST /rkube/v1/members` with a join token, and `DELETE /rkube/v1/members/<name or id>` as
//! an administrator.
//!
//! Pure functions over the member list decide whether a request is rejected. Any member can handle a request, because
//! the store forwards membership changes to the leader.

use crate::authn::join_token::{TokenRole, check_token};
use crate::config::ApiServerConfig;
use crate::core::Core;
use crate::http::body::{self, Body, RequestBody};
use crate::http::negotiate::PLAIN;
use crate::http::response;
use crate::identity::Identity as Caller;
use crate::ids::HexId;
use crate::membership::node_claims::check_name;
use crate::pki::member_file::ListedMember;
use crate::pki::shared_keys::SharedKeys;
use crate::storage::store_error;
use http::{Method, Request, Response, StatusCode};
use rkube_api::release;
use rkube_api::{ApiError, Reason};
use rkube_store::{Identity, Member, MemberChange, MemberInfo, Role, StoreError};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long to wait for other members to report their status or drain before a removal.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// The path for adding members. Removal appends the member's name or ID.
pub const PATH: &str = "/rkube/v1/members";

/// The settings that must be the same on all members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterSettings {
    #[serde(rename = "clusterCIDR")]
    pub cluster_cidr: String,
    #[serde(rename = "serviceCIDR")]
    pub service_cidr: String,
    /// The cluster's DNS server.
    #[serde(rename = "clusterDNS")]
    pub cluster_dns: String,
    /// The cluster's DNS domain.
    pub cluster_domain: String,
}

impl ClusterSettings {
    pub fn of(config: &ApiServerConfig) -> Self {
        ClusterSettings {
            cluster_cidr: config.cluster_cidr.to_string(),
            service_cidr: config.service_cidr.to_string(),
            cluster_dns: config.cluster_dns().to_string(),
            cluster_domain: config.cluster_domain.clone(),
        }
    }

    /// Describes how a joining member's settings differ from these, or returns `None` if they match.
    fn difference(&self, joiner: &Self) -> Option<String> {
        let pairs = [
            ("--cluster-cidr", &self.cluster_cidr, &joiner.cluster_cidr),
            ("--service-cidr", &self.service_cidr, &joiner.service_cidr),
            ("the cluster's DNS server", &self.cluster_dns, &joiner.cluster_dns),
            ("the cluster's DNS domain", &self.cluster_domain, &joiner.cluster_domain),
        ];
        let differing = pairs.into_iter().filter(|(_, cluster, joiner)| cluster != joiner);
        let texts: Vec<String> = differing
            .map(|(what, cluster, joiner)| {
                format!("{what} is {joiner} here and {cluster} in the cluster")
            })
            .collect();
        (!texts.is_empty()).then(|| texts.join("; "))
    }
}

/// The request of a joining member.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberRequest {
    pub name: String,
    /// The host and port of the member's peer service.
    pub peer_address: String,
    /// The URL of the member's API server.
    #[serde(rename = "apiURL")]
    pub api_url: String,
    /// Its rkube version.
    pub version: String,
    /// The newest log entry version that it reads.
    pub level: u8,
    /// Its cluster-wide settings.
    pub settings: ClusterSettings,
    /// Whether it is known to keep no audit log.
    #[serde(default)]
    pub lacks_audit: bool,
}

impl MemberRequest {
    /// The request for this server to join.
    pub fn of(config: &ApiServerConfig) -> Self {
        let MemberInfo { name, peer_address, api_url, version, .. } =
            crate::membership::store_setup::member_info(config);
        let settings = ClusterSettings::of(config);
        MemberRequest {
            name,
            peer_address,
            api_url,
            version,
            level: rkube_store::ENTRY_VERSION,
            settings,
            lacks_audit: config.audit.is_none(),
        }
    }

    fn info(self) -> MemberInfo {
        let MemberRequest { name, peer_address, api_url, version, level, .. } = self;
        MemberInfo { name, peer_address, api_url, version, level }
    }
}

/// The response to a joining member.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberResponse {
    #[serde(rename = "clusterID")]
    pub cluster_id: HexId,
    /// The ID assigned to the new member.
    #[serde(rename = "memberID")]
    pub member_id: HexId,
    /// The keys that all members share.
    pub keys: SharedKeys,
    /// All members, including the new one.
    pub members: Vec<ListedMember>,
}

impl MemberResponse {
    /// The identity of the new member.
    pub fn identity(&self) -> Identity {
        Identity { cluster_id: self.cluster_id.0, member_id: self.member_id.0 }
    }
}

/// Handles `POST /rkube/v1/members`, which requires a member token.
pub async fn add_member(api: &Core, request: Request<RequestBody>) -> Response<Body> {
    if request.method() != Method::POST {
        return response::error(&response::method_not_allowed(), PLAIN);
    }
    match add(api, request).await.and_then(|a| serde_json::to_value(a).map_err(ApiError::internal))
    {
        Ok(body) => response::json(StatusCode::CREATED, &body),
        Err(error) => response::error(&error, PLAIN),
    }
}

async fn add(api: &Core, request: Request<RequestBody>) -> Result<MemberResponse, ApiError> {
    if check_token(&api.storage, request.headers()).await? != TokenRole::Any {
        return Err(ApiError::new(
            Reason::Forbidden,
            "this token is for nodes only; create one for members with `rkube token create --role any`",
        ));
    }
    let body = body::read(request.into_body()).await?;
    let joining: MemberRequest = serde_json::from_slice(&body).map_err(|e| {
        ApiError::bad_request(format!("failed to decode the member join request: {e}"))
    })?;
    release::require_previous(&rkube_process::version::of_member(), &joining.version)
        .map_err(|error| ApiError::bad_request(error.to_string()))?;
    check(&joining, &ClusterSettings::of(&api.config)).map_err(ApiError::bad_request)?;
    if joining.lacks_audit && api.config.audit.is_some() {
        return Err(ApiError::bad_request(
            "the cluster keeps an audit log, so all members need --audit-policy-file",
        ));
    }
    if api.peers.get().is_none() {
        return Err(ApiError::new(
            Reason::ServiceUnavailable,
            "cannot join through this member: it is not listening on its peer port; see its log for the cause",
        ));
    }
    let storage = &api.storage;
    let members = storage.members();
    let replaced = replaces(&members, &joining).map_err(conflict)?;
    if let Some(old) = replaced {
        tracing::info!(name = joining.name, id = %HexId(old), "replacing a learner that was never promoted");
        storage.change_members(MemberChange::Remove(old)).await?;
    }
    let id = fresh_id(&members);
    let info = joining.info();
    tracing::info!(name = info.name, id = %HexId(id), address = info.peer_address, "adding member");
    let listed = listed(&members, replaced, id, &info);
    storage.change_members(MemberChange::Add { id, info }).await?;
    Ok(MemberResponse {
        cluster_id: HexId(storage.identity().cluster_id),
        member_id: HexId(id),
        keys: api.pki().shared_keys(),
        members: listed,
    })
}

fn conflict(why: String) -> ApiError {
    ApiError::new(Reason::Conflict, why)
}

/// Rejects a request that is malformed or whose settings differ from the cluster's.
fn check(joining: &MemberRequest, ours: &ClusterSettings) -> Result<(), String> {
    if check_name(&joining.name).is_err() {
        return Err(format!(
            "invalid member name {:?}: must be a lowercase RFC 1123 subdomain",
            joining.name
        ));
    }
    let authority: Option<http::uri::Authority> = joining.peer_address.parse().ok();
    if authority.is_none_or(|a| a.port_u16().is_none_or(|port| port == 0)) {
        return Err(format!("invalid peer address {:?}: expected HOST:PORT", joining.peer_address));
    }
    if !joining.api_url.starts_with("https://") {
        return Err(format!("invalid API URL {:?}: must begin with https://", joining.api_url));
    }
    match ours.difference(&joining.settings) {
        Some(difference) => Err(format!("all members need the same settings: {difference}")),
        None => Ok(()),
    }
}

/// The member that a joining one replaces: a learner with the same name and address, as left by a crash between the
/// join response and the first start.
fn replaces(members: &[Member], joining: &MemberRequest) -> Result<Option<u64>, String> {
    let address = &joining.peer_address;
    let Some(same) = members.iter().find(|m| m.info.name == joining.name) else {
        return match members.iter().find(|m| m.info.peer_address == *address) {
            Some(m) => Err(format!("{address} is already the address of member {}", m.info.name)),
            None => Ok(None),
        };
    };
    let name = &same.info.name;
    match same.role {
        Role::Voter => Err(format!(
            "member {name} already exists; if its disk is lost, remove it first: rkube member remove {name}"
        )),
        Role::Learner if same.info.peer_address == *address => Ok(Some(same.id)),
        Role::Learner => Err(format!(
            "member {name} is joining from {}; if that join was abandoned, remove it first: rkube member \
             remove {name}",
            same.info.peer_address
        )),
    }
}

/// A random non-zero 63-bit ID that no current member has.
fn fresh_id(members: &[Member]) -> u64 {
    let fits = |id: &u64| *id != 0 && members.iter().all(|m| m.id != *id);
    std::iter::repeat_with(|| rand::random::<u64>() >> 1).find(fits).unwrap_or(u64::MAX >> 1)
}

fn listed(
    members: &[Member],
    replaced: Option<u64>,
    id: u64,
    info: &MemberInfo,
) -> Vec<ListedMember> {
    let entry = |id: u64, info: &MemberInfo| ListedMember {
        id: HexId(id),
        name: info.name.clone(),
        peer_address: info.peer_address.clone(),
    };
    let others = members.iter().filter(|m| Some(m.id) != replaced);
    others.map(|m| entry(m.id, &m.info)).chain([entry(id, info)]).collect()
}

/// Handles `DELETE /rkube/v1/members/<name or id>`. The caller is already authorized.
pub async fn remove_member(
    api: &Core,
    caller: &Caller,
    target: &str,
    force: bool,
) -> Response<Body> {
    match remove(api, caller, target, force).await {
        Ok(member) => {
            let body = json!({"id": HexId(member.id), "name": member.info.name});
            response::json(StatusCode::OK, &body)
        }
        Err(error) => response::error(&error, PLAIN),
    }
}

/// Removes a member and returns it.
///
/// # Errors
///
/// 404 for an unknown member, 409 if the removal would lose the quorum, 503 without a leader.
pub async fn remove(
    api: &Core,
    caller: &Caller,
    target: &str,
    force: bool,
) -> Result<Member, ApiError> {
    let members = api.storage.members();
    let mut active = active_within(api, &members, PEER_TIMEOUT).await;
    // A removal usually follows a drain, so the other machines may be busy starting pods.
    if removable(&members, target, &active, force)
        .is_err_and(|error| error.reason != Reason::NotFound)
    {
        active = active_within(api, &members, PEER_TIMEOUT * 4).await;
    }
    let member = removable(&members, target, &active, force)?;
    let name = &member.info.name;
    let id = HexId(member.id);
    let is_own = member.id == api.storage.identity().member_id;
    if active.contains(&member.id) {
        drain(api, member).await;
    }
    match api.storage.store().change_members(MemberChange::Remove(member.id)).await {
        // When a member removes itself, its store stops with a removal error, which means success.
        Err(error) if !(is_own && is_removal(&error)) => return Err(store_error(&error)),
        _ => {}
    }
    tracing::info!(name, %id, by = caller.user, force, "removed member");
    Ok(member.clone())
}

/// Lets a member finish its in-flight writes. After its removal it never learns their outcome, and could only report an
/// unknown result to its clients.
async fn drain(api: &Core, member: &Member) {
    let is_local = member.id == api.storage.identity().member_id;
    let done = async {
        match api.peers.get() {
            _ if is_local => {
                api.storage.store().drain().await;
                Ok(())
            }
            Some(peers) => peers.drain(member.clone()).await,
            None => Ok(()),
        }
    };
    let late = |_| Err(anyhow::anyhow!("timed out"));
    if let Err(why) = tokio::time::timeout(PEER_TIMEOUT, done).await.unwrap_or_else(late) {
        tracing::info!(
            name = member.info.name,
            error = format!("{why:#}"),
            "failed to drain member, removing it with writes in flight"
        );
    }
}

/// The reachable members: this one, those that respond to a status request, and those that the leader sees as active.
async fn active_within(api: &Core, members: &[Member], timeout: Duration) -> BTreeSet<u64> {
    let local_id = api.storage.identity().member_id;
    let progress = api.storage.store().progress();
    let mut active: BTreeSet<u64> = progress.iter().filter(|p| p.active).map(|p| p.id).collect();
    active.insert(local_id);
    let others: Vec<Member> = members.iter().filter(|m| m.id != local_id).cloned().collect();
    if let Some(peers) = api.peers.get() {
        let results = peers.statuses(others, timeout).await;
        active.extend(results.into_iter().flatten().map(|status| status.id));
    }
    active
}

/// Finds the member to remove by name or ID.
///
/// # Errors
///
/// If there is no such member, if it is the last voter, or if the reachable remaining voters would not form a quorum
/// and `force` is not set. An unreachable member is exempt from the quorum check.
fn removable<'a>(
    members: &'a [Member],
    target: &str,
    active: &BTreeSet<u64>,
    force: bool,
) -> Result<&'a Member, ApiError> {
    let id = u64::from_str_radix(target, 16).ok();
    let by_name = members.iter().find(|m| m.info.name.eq_ignore_ascii_case(target));
    let member =
        by_name.or_else(|| members.iter().find(|m| Some(m.id) == id)).ok_or_else(|| {
            let names: Vec<&str> = members.iter().map(|m| &*m.info.name).collect();
            let why = format!(
                "no member has the name or id {target:?}; the members are {}",
                names.join(", ")
            );
            ApiError::new(Reason::NotFound, why)
        })?;
    if member.role == Role::Learner {
        return Ok(member);
    }
    let left: Vec<&Member> =
        members.iter().filter(|m| m.role == Role::Voter && m.id != member.id).collect();
    let name = &member.info.name;
    if left.is_empty() {
        return Err(conflict(format!("cannot remove {name}: it is the last voting member")));
    }
    let unreachable: Vec<&str> =
        left.iter().filter(|m| !active.contains(&m.id)).map(|m| &*m.info.name).collect();
    let majority = left.len() / 2 + 1;
    if active.contains(&member.id) && left.len() - unreachable.len() < majority && !force {
        return Err(conflict(format!(
            "without {name} there would be no quorum: of the {} remaining members, {} are unreachable ({}); \
             restart or remove them first, or use --force",
            left.len(),
            unreachable.len(),
            unreachable.join(", ")
        )));
    }
    Ok(member)
}

/// Returns the name or ID of the member to remove, or `None` if this is not a removal request.
pub fn removed<'a>(method: &Method, path: &'a str) -> Option<&'a str> {
    let target = path.strip_prefix(PATH)?.strip_prefix('/')?;
    (*method == Method::DELETE && !target.is_empty() && !target.contains('/')).then_some(target)
}

/// Whether a store stopped because its member was removed.
pub fn is_removal(error: &StoreError) -> bool {
    match error {
        StoreError::Removed => true,
        StoreError::Failed(cause) => is_removal(cause),
        _ => false,
    }
}

/// A warning if the cluster has exactly two voters, which tolerates no failure.
pub fn two_voters_warning(voters: usize) -> Option<&'static str> {
    (voters == 2).then_some(
        "the cluster has two voting members: losing either one stops all writes; add a third",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, role: Role) -> Member {
        let info = MemberInfo {
            name: format!("m{id}"),
            peer_address: format!("10.0.0.{id}:2380"),
            api_url: format!("https://10.0.0.{id}:6443"),
            version: "0.1.0".into(),
            ..MemberInfo::default()
        };
        Member { id, role, info }
    }

    fn request(name: &str, peer_address: &str) -> MemberRequest {
        let mut config = ApiServerConfig::new("/nowhere");
        config.member_name = name.into();
        MemberRequest { peer_address: peer_address.into(), ..MemberRequest::of(&config) }
    }

    #[test]
    fn join_replaces_only_a_learner_with_the_same_name_and_address() {
        let members = [member(1, Role::Voter), member(2, Role::Learner)];
        let decide = |name: &str, address: &str| replaces(&members, &request(name, address));
        assert_eq!(decide("m3", "10.0.0.3:2380"), Ok(None));
        assert_eq!(decide("m2", "10.0.0.2:2380"), Ok(Some(2)));
        assert_eq!(
            decide("m1", "10.0.0.1:2380").unwrap_err(),
            "member m1 already exists; if its disk is lost, remove it first: rkube member remove m1"
        );
        let moved = decide("m2", "10.0.0.9:2380").unwrap_err();
        assert!(moved.contains("joining from 10.0.0.2:2380"), "{moved}");
        let taken = decide("m3", "10.0.0.1:2380").unwrap_err();
        assert!(taken.contains("address of member m1"), "{taken}");
    }

    #[test]
    fn invalid_requests_get_specific_errors() {
        let ours = ClusterSettings::of(&ApiServerConfig::new("/nowhere"));
        assert_eq!(check(&request("m3", "10.0.0.3:2380"), &ours), Ok(()));
        assert_eq!(check(&request("m3", "[fd00::3]:2380"), &ours), Ok(()));
        let error_for = |joining: MemberRequest| check(&joining, &ours).unwrap_err();
        assert!(error_for(request("M 3", "10.0.0.3:2380")).contains("\"M 3\""));
        for address in ["", "10.0.0.3", "10.0.0.3:0", "10.0.0.3:x", "a b:1"] {
            assert!(error_for(request("m3", address)).contains("HOST:PORT"), "{address}");
        }
        let mut plain = request("m3", "10.0.0.3:2380");
        plain.api_url = "http://10.0.0.3:6443".into();
        assert!(error_for(plain).contains("https://"));
        let mut differs = request("m3", "10.0.0.3:2380");
        differs.settings.cluster_cidr = "10.1.0.0/16".into();
        assert_eq!(
            error_for(differs),
            "all members need the same settings: \
             --cluster-cidr is 10.1.0.0/16 here and 10.42.0.0/16 in the cluster"
        );
    }

    #[test]
    fn response_round_trips_through_json() {
        let keys = SharedKeys {
            ca_certificate: "c".into(),
            ca_key: "k".into(),
            service_account_key: "s".into(),
            ..SharedKeys::default()
        };
        let members = [member(1, Role::Voter), member(2, Role::Learner)];
        let response = MemberResponse {
            cluster_id: HexId(u64::MAX),
            member_id: HexId(7),
            keys,
            members: listed(&members, Some(2), 7, &member(7, Role::Learner).info),
        };
        let value = serde_json::to_value(&response).unwrap();
        assert_eq!(
            value,
            json!({
                "clusterID": "ffffffffffffffff", "memberID": "0000000000000007",
                "keys": {"caCertificate": "c", "caKey": "k", "serviceAccountKey": "s"},
                "members": [
                    {"id": "0000000000000001", "name": "m1", "peerAddress": "10.0.0.1:2380"},
                    {"id": "0000000000000007", "name": "m7", "peerAddress": "10.0.0.7:2380"}],
            })
        );
        let read: MemberResponse = serde_json::from_value(value).unwrap();
        assert_eq!(read.identity(), Identity { cluster_id: u64::MAX, member_id: 7 });
    }

    #[test]
    fn new_member_id_is_unused_and_fits_in_63_bits() {
        for _ in 0..1000 {
            let id = fresh_id(&[member(1, Role::Voter)]);
            assert!(id > 1 && id >> 63 == 0);
        }
    }

    fn decide(
        members: &[Member],
        target: &str,
        active: &[u64],
        force: bool,
    ) -> Result<u64, String> {
        let active = active.iter().copied().collect();
        let found = removable(members, target, &active, force);
        found.map(|m| m.id).map_err(|e| e.message)
    }

    #[test]
    fn member_removal_must_preserve_quorum() {
        let three = [1, 2, 3].map(|id| member(id, Role::Voter));
        assert_eq!(decide(&three, "m2", &[1, 2, 3], false), Ok(2));
        for id in ["2", "0000000000000002"] {
            assert_eq!(decide(&three, id, &[1, 2, 3], false), Ok(2));
        }
        // One of the two remaining voters is unreachable, and the quorum of two is two.
        let error = decide(&three, "m2", &[1, 2], false).unwrap_err();
        assert!(error.contains("no quorum") && error.contains("(m3)"), "{error}");
        assert_eq!(decide(&three, "m2", &[1, 2], true), Ok(2));
        // Removing the unreachable member itself is allowed.
        assert_eq!(decide(&three, "m3", &[1, 2], false), Ok(3));
        let unknown = decide(&three, "m4", &[1, 2, 3], false).unwrap_err();
        assert!(unknown.contains("the members are m1, m2, m3"), "{unknown}");
    }

    #[test]
    fn last_voter_cannot_be_removed() {
        let members = [member(1, Role::Voter), member(2, Role::Learner)];
        for force in [false, true] {
            let error = decide(&members, "m1", &[1, 2], force).unwrap_err();
            assert!(error.contains("last voting member"), "{error}");
        }
        assert_eq!(decide(&members, "m2", &[1], false), Ok(2));
        let two = [1, 2].map(|id| member(id, Role::Voter));
        assert_eq!(decide(&two, "m2", &[1, 2], false), Ok(2));
        assert!(two_voters_warning(2).is_some() && two_voters_warning(3).is_none());
    }
}
