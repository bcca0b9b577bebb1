//! `deploy.update_config` and `deploy.rollback_config`: how a new version of a service replaces the old one.

use crate::health::Health;
use crate::labels::{self, OnFailure};
use crate::model::{Interval, NetworkMode, Protocol, UpdateConfig, route};
use crate::mounts::Source;
use crate::planner::{Member, Planner};
use crate::ports::Binding;
use crate::report::Key;
use serde_json::{Map, Value, json};

/// How long a new container without a health check must run before it replaces an old one.
const DEFAULT_MONITOR_SECONDS: i32 = 10;
/// The default that is hashed for a service without a known port, in place of the one above.
const HASHED_MONITOR_SECONDS: i32 = 5;
/// The default of Kubernetes, which must exceed `minReadySeconds`.
const PROGRESS_DEADLINE_SECONDS: i32 = 600;

/// How a pod's services are updated.
#[derive(Default)]
pub(crate) struct Update {
    /// The fields of the Deployment's spec, if new containers start before the old ones stop.
    pub rolling: Option<Map<String, Value>>,
    /// The same fields for the configuration hash. It does not follow the default of `monitor`, because an upgrade of
    /// rkubectl must not recreate containers.
    pub hashed_rolling: Option<Map<String, Value>>,
    /// With `rolling`, the startup probe of a service without a health check.
    pub port_probe: Option<Value>,
    /// The value of [`rkube_api::extensions::compose::HTTP_PROBE`], if that probe's port serves plain HTTP.
    pub probed_site: Option<String>,
    pub on_failure: Option<OnFailure>,
}

impl Planner<'_> {
    pub fn update(
        &self,
        members: &[Member],
        bindings: &[Binding],
        always_restarts: bool,
    ) -> Update {
        let owner = &members[0];
        let deploy = &members[0].service.deploy;
        let config = &deploy.update_config;
        let key = owner.key.at("deploy").at("update_config");
        for member in &members[1..] {
            let member_config = &member.service.deploy.update_config;
            if member_config.starts_first() || member_config.failure_action.is_some() {
                let key = member.key.at("deploy").at("update_config");
                key.warn(format!("ignored: the service is updated with {:?}", owner.name));
            }
        }
        let obstacle = obstacle(owner, bindings, always_restarts);
        if let Some(obstacle) = obstacle
            && config.starts_first()
        {
            key.at("order").warn(format!("the old container stops first, because {obstacle}"));
        }
        let first_route = self.routes_of(owner).first().copied();
        let routed_port = first_route.map(|(_, port)| port);
        let is_stateless = |member: &Member| {
            self.written_paths(member).is_empty() && !member.service.has_devices()
        };
        let is_safe_site =
            routed_port.is_some() && config.order.is_none() && members.iter().all(is_stateless);
        let is_rolling = (config.starts_first() || is_safe_site) && obstacle.is_none();
        let mut ports = bindings.iter().map(|binding| binding.port);
        let port = ports.find(|port| port.protocol == Protocol::Tcp).map(|port| port.target);
        let port = routed_port.or(port);
        let has_check = Health::of(owner).is_some();
        let monitor = if has_check { 0 } else { DEFAULT_MONITOR_SECONDS };
        let hashed_monitor = if has_check || port.is_some() { 0 } else { HASHED_MONITOR_SECONDS };
        let rollback = deploy.rollback_config.as_ref().unwrap_or(config);
        if !is_rolling {
            warn_about_pace(config, &key);
            if deploy.rollback_config.is_some() {
                warn_about_pace(rollback, &owner.key.at("deploy").at("rollback_config"));
            }
        }
        let on_failure = match (config.failure_action.as_deref(), is_rolling) {
            (Some("rollback") | None, true) => Some(OnFailure::Rollback(spec(rollback, config, 0))),
            (Some("rollback"), false) => Some(OnFailure::Rollback(Map::new())),
            (Some("pause"), true) => Some(OnFailure::Pause),
            (Some("continue"), true) => Some(OnFailure::Continue),
            (Some("pause" | "continue") | None, false) => None,
            (Some(_), _) => {
                key.at("failure_action").reject("expected `rollback`, `pause` or `continue`");
                None
            }
        };
        // Only a failure threshold makes a startup probe restart its container.
        let probe = |port| json!({"tcpSocket": {"port": port}, "periodSeconds": 1, "failureThreshold": i32::MAX});
        let is_probed = is_rolling && !has_check;
        let probed_route = first_route
            .filter(|(route, _)| is_probed && route.target.protocol == route::Protocol::Http);
        Update {
            rolling: is_rolling.then(|| spec(config, config, monitor)),
            hashed_rolling: is_rolling.then(|| spec(config, config, hashed_monitor)),
            port_probe: if is_probed { port.map(probe) } else { None },
            probed_site: probed_route
                .map(|(route, _)| route.host.replacen('*', labels::ANY_LABEL, 1)),
            on_failure,
        }
    }

    /// The mounts in which a container can write what another container sees.
    fn written_paths(&self, member: &Member) -> Vec<String> {
        let mounts = self.mounts(member).into_iter();
        let written = mounts.filter(|(_, mount)| match &mount.source {
            _ if mount.read_only => false,
            Source::Claim(_) | Source::Host(_) => true,
            Source::Other(source) => source.get("image").is_none(),
            Source::Ephemeral | Source::Memory(_) => false,
        });
        written.map(|(path, _)| path).collect()
    }

    /// Docker Compose ignores `start-first`, so an existing file may set it for a database.
    pub fn warn_about_two_writers(&self, member: &Member) {
        let paths = self.written_paths(member);
        if !paths.is_empty() {
            member.key.warn(format!(
                "with `order: start-first`, the old and the new container both write to {}, which corrupts a \
                 database; mount it read-only, or remove the order unless the application allows two writers",
                paths.join(", ")
            ));
        }
    }
}

/// Why two containers of a replica cannot run at once.
fn obstacle(owner: &Member, bindings: &[Binding], always_restarts: bool) -> Option<&'static str> {
    if owner.service.is_global() {
        Some("a global service has one container on each node")
    } else if !always_restarts {
        Some("the service does not have `restart: always`")
    } else if owner.service.network_mode() == NetworkMode::Host
        || bindings.iter().any(|binding| binding.port.host_ip.is_some())
    {
        Some("it holds ports of its node; publish them without an address")
    } else {
        None
    }
}

fn warn_about_pace(config: &UpdateConfig, key: &Key) {
    let is_set = [config.parallelism.is_some(), config.delay.is_some(), config.monitor.is_some()];
    if is_set.contains(&true) {
        key.warn(
            "`parallelism`, `delay` and `monitor` are ignored unless updates are `start-first`",
        );
    }
}

/// The fields of a Deployment's spec for `config`, whose absent keys come from `defaults`.
fn spec(config: &UpdateConfig, defaults: &UpdateConfig, monitor: i32) -> Map<String, Value> {
    let surge = match config.parallelism.or(defaults.parallelism).map_or(1, |number| number.0) {
        0 => json!("100%"),
        count => json!(count),
    };
    let strategy = match config.order.as_deref() {
        Some("stop-first") => json!({"type": "Recreate"}),
        _ => {
            json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": 0}})
        }
    };
    let monitor = config.monitor.or(defaults.monitor).map_or(monitor, Interval::seconds);
    let seconds = config.delay.or(defaults.delay).map_or(0, Interval::seconds).max(monitor);
    let deadline = seconds.saturating_add(PROGRESS_DEADLINE_SECONDS);
    let fields = [
        ("strategy", strategy),
        ("minReadySeconds", json!(seconds)),
        ("progressDeadlineSeconds", json!(deadline)),
    ];
    fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}
