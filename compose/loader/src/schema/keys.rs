//! The keys of the Compose specification, with their types.

use super::Merge::{Append, Inherit, Replace, Unique};
use super::Presence::{
    Always, DefaultTrue, Explicit, Hidden, Optional, Required, RequiredExplicit,
};
use super::Type::*;
use super::{Field, Type, extension};
use crate::merge::{before_equals, file_target, port_key, target, whole};
use crate::render::{capitalize_keys, sort_strings, ssh_keys};
use crate::{short, units};
use std::net::IpAddr;

const INT: Type = Int(i64::MIN, i64::MAX);
const COUNT: Type = Int(0, i64::MAX);
const STRINGS: Type = List(&String, Append);
const SET: Type = List(&String, Unique(whole));
/// Strings of the form `key` or `key=value`, with unique keys.
const SETTINGS: Type = List(&String, Unique(before_equals));
const PATHS: Type = Short(short::list, &List(&Path, Append));
const OPTIONS: Type = Map(&Text);
const LABELS: Type = Short(short::assignments, &OPTIONS);
const VARIABLES: Type = Short(short::variables, &Map(&Variable));
const HOSTS: Type = Printed(sort_strings, &Short(short::hosts, &SET));
const ULIMITS: Type = Map(&IntOr(&Object(&[
    Field("hard", INT, RequiredExplicit),
    Field("soft", INT, RequiredExplicit),
])));

pub static PROJECT: Type = Object(&[
    Field("configs", Named(&CONFIG), Optional),
    Field("include", List(&INCLUDE, Append), Hidden),
    Field("models", Named(&MODEL), Hidden),
    Field("name", String, Hidden),
    Field("networks", Named(&NETWORK), Optional),
    Field("secrets", Named(&SECRET), Optional),
    Field("services", Named(&SERVICE), Always),
    Field("version", String, Hidden),
    Field("volumes", Named(&VOLUME), Optional),
]);

pub const INCLUDE: Type = Short(
    |node, _| short::keyed(node, "path"),
    &Object(&[
        Field("env_file", PATHS, Optional),
        Field("path", Short(short::list, &List(&ComposeFile, Append)), Required),
        Field("project_directory", Path, Optional),
    ]),
);

pub static SERVICE: Type = Object(&[
    Field("annotations", LABELS, Optional),
    Field("attach", Bool, Explicit),
    Field("blkio_config", BLKIO, Optional),
    Field("build", BUILD, Optional),
    Field("cap_add", SETTINGS, Optional),
    Field("cap_drop", SETTINGS, Optional),
    Field("cgroup", Choice(&["host", "private"]), Optional),
    Field("cgroup_parent", String, Optional),
    Field("command", Command, Always),
    Field("configs", List(&FILE_MOUNT, Unique(|mount| file_target(mount, ""))), Optional),
    Field(
        "container_name",
        Checked(is_container_name, "a name of at least two characters"),
        Optional,
    ),
    Field("cpu_count", COUNT, Optional),
    Field("cpu_percent", Float, Optional),
    Field("cpu_period", INT, Optional),
    Field("cpu_quota", INT, Optional),
    Field("cpu_rt_period", INT, Optional),
    Field("cpu_rt_runtime", INT, Optional),
    Field("cpu_shares", INT, Optional),
    Field("cpus", Float, Optional),
    Field("cpuset", String, Optional),
    Field("credential_spec", CREDENTIAL_SPEC, Optional),
    Field("depends_on", Short(short::dependencies, &Named(&DEPENDENCY)), Optional),
    Field("deploy", Nullable(&DEPLOY), Optional),
    Field("develop", Nullable(&DEVELOP), Optional),
    Field("device_cgroup_rules", SET, Optional),
    Field("devices", List(&DEVICE, Unique(target)), Optional),
    Field("dns", Short(short::nonempty_list, &SETTINGS), Optional),
    Field("dns_opt", SETTINGS, Optional),
    Field("dns_search", Short(short::list, &SETTINGS), Optional),
    Field("domainname", String, Optional),
    Field("entrypoint", Command, Always),
    Field(
        "env_file",
        Short(short::list, &List(&ENV_FILE, Unique(|file| file.text("path").into()))),
        Hidden,
    ),
    Field("environment", VARIABLES, Optional),
    Field("expose", List(&Text, Unique(whole)), Optional),
    Field("extends", EXTENDS, Hidden),
    Field("external_links", SET, Optional),
    Field("extra_hosts", HOSTS, Optional),
    Field("gpus", Short(short::gpus, &List(&DEVICE_REQUEST, Append)), Optional),
    Field("group_add", List(&Text, Unique(whole)), Optional),
    Field("healthcheck", HEALTHCHECK, Optional),
    Field("hostname", String, Optional),
    Field("image", String, Optional),
    Field("init", Bool, Explicit),
    Field("ipc", String, Optional),
    Field("isolation", String, Optional),
    Field("label_file", PATHS, Optional),
    Field("labels", LABELS, Optional),
    Field("links", SETTINGS, Optional),
    Field("logging", LOGGING, Optional),
    Field("mac_address", String, Optional),
    Field("mem_limit", Bytes, Optional),
    Field("mem_reservation", Bytes, Optional),
    Field("mem_swappiness", Bytes, Optional),
    Field("memswap_limit", Bytes, Optional),
    Field("models", Short(short::names, &Named(&Nullable(&MODEL_USE))), Optional),
    Field("network_mode", String, Optional),
    Field("networks", Short(short::names, &Named(&Nullable(&ATTACHMENT))), Optional),
    Field("oom_kill_disable", Bool, Optional),
    Field("oom_score_adj", Int(-1000, 1000), Optional),
    Field("pid", Nullable(&String), Optional),
    Field("pids_limit", INT, Optional),
    Field("platform", String, Optional),
    Field("ports", Short(short::ports, &List(&PORT, Unique(port_key))), Optional),
    Field("post_start", List(&HOOK, Append), Optional),
    Field("pre_start", List(&INIT_HOOK, Append), Optional),
    Field("pre_stop", List(&HOOK, Append), Optional),
    Field("privileged", Bool, Optional),
    Field("profiles", SETTINGS, Optional),
    Field("provider", PROVIDER, Optional),
    Field(
        "pull_policy",
        Checked(is_pull_policy, "always, never, missing, build, daily, weekly or every_DURATION"),
        Optional,
    ),
    Field("pull_refresh_after", String, Hidden),
    Field("read_only", Bool, Optional),
    Field("restart", String, Optional),
    Field("runtime", String, Optional),
    Field("scale", COUNT, Explicit),
    Field(
        "secrets",
        List(&FILE_MOUNT, Unique(|mount| file_target(mount, "/run/secrets"))),
        Optional,
    ),
    Field("security_opt", SET, Optional),
    Field("shm_size", Bytes, Optional),
    Field("stdin_open", Bool, Optional),
    Field("stop_grace_period", Duration, Explicit),
    Field("stop_signal", String, Optional),
    Field("storage_opt", OPTIONS, Optional),
    Field("sysctls", LABELS, Optional),
    Field("tmpfs", Short(short::list, &SETTINGS), Optional),
    Field("tty", Bool, Optional),
    Field("ulimits", ULIMITS, Optional),
    Field("use_api_socket", Bool, Optional),
    Field("user", String, Optional),
    Field("userns_mode", String, Optional),
    Field("uts", String, Optional),
    Field("volumes", List(&Mount(&MOUNT), Unique(target)), Optional),
    Field("volumes_from", SET, Optional),
    Field("working_dir", String, Optional),
    Field("x-rkube", extension::SERVICE, Optional),
]);

/// An override replaces the domains, so that a file for development does not request those of production.
const BUILD: Type = Short(
    |node, _| short::keyed(node, "context"),
    &Object(&[
        Field("additional_contexts", Short(short::assignments, &Map(&BuildContext)), Optional),
        Field("args", VARIABLES, Optional),
        Field("cache_from", STRINGS, Optional),
        Field("cache_to", STRINGS, Optional),
        Field("context", BuildContext, Optional),
        Field("dockerfile", String, Optional),
        Field("dockerfile_inline", String, Optional),
        Field("entitlements", STRINGS, Optional),
        Field("extra_hosts", HOSTS, Optional),
        Field("isolation", String, Optional),
        Field("labels", LABELS, Optional),
        Field("network", String, Optional),
        Field("no_cache", Bool, Optional),
        Field("no_cache_filter", Short(short::list, &SET), Optional),
        Field("platforms", STRINGS, Optional),
        Field("privileged", Bool, Optional),
        Field("provenance", Text, Optional),
        Field("pull", Bool, Optional),
        Field("sbom", Text, Optional),
        Field("secrets", List(&FILE_MOUNT, Append), Optional),
        Field("shm_size", Bytes, Optional),
        Field(
            "ssh",
            Printed(ssh_keys, &Short(short::assignments, &Map(&Nullable(&Path)))),
            Optional,
        ),
        Field("tags", SETTINGS, Optional),
        Field("target", String, Optional),
        Field("ulimits", ULIMITS, Optional),
    ]),
);

const PORT: Type = Object(&[
    Field("app_protocol", String, Optional),
    Field("host_ip", Checked(|text| text.parse::<IpAddr>().is_ok(), "an IP address"), Optional),
    Field("mode", String, Optional),
    Field("name", String, Optional),
    Field("protocol", String, Optional),
    Field("published", Text, Optional),
    Field("target", Int(0, 65535), Required),
]);

const MOUNT: Type = Short(
    short::mount,
    &Object(&[
        Field("bind", BIND_OPTIONS, Optional),
        Field("consistency", String, Optional),
        Field("image", Object(&[Field("subpath", String, Optional)]), Optional),
        Field("read_only", Bool, Optional),
        Field("source", String, Optional),
        Field("target", MountTarget, Required),
        Field("tmpfs", TMPFS_OPTIONS, Optional),
        Field("type", Choice(&["bind", "volume", "tmpfs", "cluster", "npipe", "image"]), Required),
        Field("volume", VOLUME_OPTIONS, Optional),
    ]),
);

const BIND_OPTIONS: Type = Object(&[
    Field("create_host_path", Bool, DefaultTrue),
    Field("propagation", String, Optional),
    Field("recursive", Choice(&["enabled", "disabled", "writable", "readonly"]), Optional),
    Field("selinux", Choice(&["z", "Z"]), Optional),
]);

const VOLUME_OPTIONS: Type = Object(&[
    Field("labels", LABELS, Optional),
    Field("nocopy", Bool, Optional),
    Field("subpath", String, Optional),
]);

const TMPFS_OPTIONS: Type =
    Object(&[Field("mode", COUNT, Optional), Field("size", Bytes, Optional)]);

const FILE_MOUNT: Type = Short(
    |node, _| short::keyed(node, "source"),
    &Object(&[
        Field("gid", String, Optional),
        Field("mode", FileMode, Explicit),
        Field("source", String, Optional),
        Field("target", String, Optional),
        Field("uid", String, Optional),
    ]),
);

const DEVICE: Type = Short(
    short::device,
    &Object(&[
        Field("permissions", String, Optional),
        Field("source", String, Required),
        Field("target", String, Required),
    ]),
);

const DEVICE_REQUEST: Type = Object(&[
    Field("capabilities", SET, Optional),
    Field("count", Short(short::device_count, &INT), Optional),
    Field("device_ids", SET, Optional),
    Field("driver", String, Optional),
    Field("options", LABELS, Optional),
]);

const ENV_FILE: Type = Short(
    |node, _| short::keyed(node, "path"),
    &Object(&[
        Field("format", Choice(&["", "raw"]), Optional),
        Field("path", Path, Required),
        Field("required", Bool, Optional),
    ]),
);

const EXTENDS: Type = Short(
    |node, _| short::keyed(node, "service"),
    &Object(&[Field("file", ComposeFile, Optional), Field("service", String, Required)]),
);

const DEPENDENCY: Type = Object(&[
    Field(
        "condition",
        Choice(&["service_started", "service_healthy", "service_completed_successfully"]),
        Required,
    ),
    Field("required", Bool, Explicit),
    Field("restart", Bool, Optional),
]);

const ATTACHMENT: Type = Object(&[
    Field("aliases", SETTINGS, Optional),
    Field("driver_opts", OPTIONS, Optional),
    Field("gw_priority", INT, Optional),
    Field("interface_name", String, Optional),
    Field("ipv4_address", String, Optional),
    Field("ipv6_address", String, Optional),
    Field("link_local_ips", SETTINGS, Optional),
    Field("mac_address", String, Optional),
    Field("priority", INT, Optional),
]);

const HEALTHCHECK: Type = Object(&[
    Field("disable", Bool, Optional),
    Field("interval", Duration, Explicit),
    Field("retries", COUNT, Explicit),
    Field("start_interval", Duration, Explicit),
    Field("start_period", Duration, Explicit),
    Field("test", Short(short::health_test, &List(&String, Replace)), Optional),
    Field("timeout", Duration, Explicit),
]);

const LOGGING: Type =
    Object(&[Field("driver", String, Optional), Field("options", OPTIONS, Optional)]);

const HOOK: Type = Object(&[
    Field("command", Command, Always),
    Field("environment", VARIABLES, Optional),
    Field("privileged", Bool, Optional),
    Field("user", String, Optional),
    Field("working_dir", String, Optional),
]);

const INIT_HOOK: Type = Object(&[
    Field("command", Command, Always),
    Field("environment", VARIABLES, Optional),
    Field("image", String, Optional),
    Field("per_replica", Bool, Optional),
    Field("privileged", Bool, Optional),
    Field("user", String, Optional),
    Field("working_dir", String, Optional),
]);

const DEVELOP: Type =
    Object(&[Field("watch", List(&Short(short::watch_rule, &WATCH_RULE), Append), Optional)]);

const WATCH_RULE: Type = Object(&[
    Field("action", Choice(&["rebuild", "sync", "restart", "sync+restart", "sync+exec"]), Required),
    Field("exec", HOOK, Always),
    Field("ignore", Short(short::list, &SET), Optional),
    Field("include", Short(short::list, &SET), Optional),
    Field("initial_sync", Bool, Optional),
    Field("path", Path, Required),
    Field("target", String, Optional),
]);

const DEPLOY: Type = Object(&[
    Field("endpoint_mode", String, Optional),
    Field("labels", LABELS, Optional),
    Field("mode", String, Optional),
    Field("placement", PLACEMENT, Always),
    Field("replicas", COUNT, Explicit),
    Field("resources", RESOURCES, Always),
    Field("restart_policy", RESTART_POLICY, Optional),
    Field("rollback_config", ROLLOUT, Optional),
    Field("update_config", ROLLOUT, Optional),
]);

const ROLLOUT: Type = Object(&[
    Field("delay", Duration, Optional),
    Field("failure_action", String, Optional),
    Field("max_failure_ratio", Float, Optional),
    Field("monitor", Duration, Optional),
    Field("order", Choice(&["start-first", "stop-first"]), Optional),
    Field("parallelism", COUNT, Explicit),
]);

const RESOURCES: Type =
    Object(&[Field("limits", LIMITS, Optional), Field("reservations", RESERVATIONS, Optional)]);

const LIMITS: Type = Object(&[
    Field("cpus", Float, Optional),
    Field("memory", Bytes, Optional),
    Field("pids", INT, Optional),
]);

const RESERVATIONS: Type = Object(&[
    Field("cpus", Float, Optional),
    Field("devices", List(&DEVICE_REQUEST, Append), Optional),
    Field("generic_resources", List(&GENERIC_RESOURCE, Append), Optional),
    Field("memory", Bytes, Optional),
]);

const GENERIC_RESOURCE: Type = Object(&[Field(
    "discrete_resource_spec",
    Object(&[Field("kind", String, Explicit), Field("value", INT, Explicit)]),
    Optional,
)]);

const RESTART_POLICY: Type = Object(&[
    Field("condition", String, Optional),
    Field("delay", Duration, Explicit),
    Field("max_attempts", COUNT, Explicit),
    Field("window", Duration, Explicit),
]);

const PLACEMENT: Type = Object(&[
    Field("constraints", STRINGS, Optional),
    Field("max_replicas_per_node", COUNT, Optional),
    Field("preferences", List(&Object(&[Field("spread", String, Optional)]), Append), Optional),
]);

const BLKIO: Type = Object(&[
    Field("device_read_bps", List(&BLKIO_RATE, Append), Optional),
    Field("device_read_iops", List(&BLKIO_RATE, Append), Optional),
    Field("device_write_bps", List(&BLKIO_RATE, Append), Optional),
    Field("device_write_iops", List(&BLKIO_RATE, Append), Optional),
    Field("weight", Int(0, 65535), Optional),
    Field("weight_device", List(&BLKIO_WEIGHT, Append), Optional),
]);

const BLKIO_RATE: Type = Printed(
    capitalize_keys,
    &Object(&[Field("path", String, Explicit), Field("rate", Bytes, Explicit)]),
);

const BLKIO_WEIGHT: Type = Printed(
    capitalize_keys,
    &Object(&[Field("path", String, Explicit), Field("weight", Int(0, 65535), Explicit)]),
);

const CREDENTIAL_SPEC: Type = Object(&[
    Field("config", String, Optional),
    Field("file", String, Optional),
    Field("registry", String, Optional),
]);

const PROVIDER: Type = Object(&[
    Field("options", Map(&Short(short::scalars, &List(&Text, Replace))), Optional),
    Field("type", String, Required),
]);

const MODEL_USE: Type =
    Object(&[Field("endpoint_var", String, Optional), Field("model_var", String, Optional)]);

const NETWORK: Type = Nullable(&Short(
    short::external,
    &Object(&[
        Field("attachable", Bool, Optional),
        Field("driver", String, Optional),
        Field("driver_opts", OPTIONS, Optional),
        Field("enable_ipv4", Bool, Explicit),
        Field("enable_ipv6", Bool, Explicit),
        Field("external", Bool, Optional),
        Field("internal", Bool, Optional),
        Field("ipam", IPAM, Always),
        Field("labels", LABELS, Optional),
        Field("name", String, Optional),
    ]),
));

const IPAM: Type = Object(&[
    Field("config", List(&ADDRESS_POOL, Inherit("subnet")), Optional),
    Field("driver", String, Optional),
    Field("options", OPTIONS, Optional),
]);

const ADDRESS_POOL: Type = Object(&[
    Field("aux_addresses", OPTIONS, Optional),
    Field("gateway", String, Optional),
    Field("ip_range", String, Optional),
    Field("subnet", String, Optional),
]);

const VOLUME: Type = Nullable(&Short(
    short::external,
    &Object(&[
        Field("driver", String, Optional),
        Field("driver_opts", OPTIONS, Optional),
        Field("external", Bool, Optional),
        Field("labels", LABELS, Optional),
        Field("name", String, Optional),
        Field("x-rkube", extension::VOLUME, Optional),
    ]),
));

const SECRET: Type = Short(
    short::external,
    &Object(&[
        Field("driver", String, Optional),
        Field("driver_opts", OPTIONS, Optional),
        Field("environment", String, Optional),
        Field("external", Bool, Optional),
        Field("file", Path, Optional),
        Field("labels", LABELS, Optional),
        Field("name", String, Optional),
        Field("template_driver", String, Optional),
    ]),
);

const CONFIG: Type = Short(
    short::external,
    &Object(&[
        Field("content", String, Optional),
        Field("environment", String, Optional),
        Field("external", Bool, Optional),
        Field("file", Path, Optional),
        Field("labels", LABELS, Optional),
        Field("name", String, Optional),
        Field("template_driver", String, Optional),
    ]),
);

const MODEL: Type = Object(&[
    Field("context_size", INT, Optional),
    Field("model", String, Required),
    Field("name", String, Optional),
    Field("runtime_flags", STRINGS, Optional),
]);

/// Compose only requires that some part of the name is valid.
fn is_container_name(name: &str) -> bool {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    name.as_bytes().windows(2).any(|pair| pair[0].is_ascii_alphanumeric() && is_valid(pair[1]))
}

fn is_pull_policy(policy: &str) -> bool {
    const POLICIES: [&str; 8] =
        ["always", "never", "build", "if_not_present", "missing", "refresh", "daily", "weekly"];
    POLICIES.contains(&policy)
        || policy.strip_prefix("every_").and_then(units::nanoseconds).is_some()
}
