//! The flags of `docker run` that describe the container, each with its Compose key. Whether a key is implemented,
//! ignored or rejected is decided by the planner's table alone.

use Form::{Converted, Pairs, Repeated, Single, Switch};
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use std::collections::BTreeMap;

/// A row of [`FLAGS`].
#[derive(Debug)]
pub struct Flag {
    /// The long name, and then optionally the short one or an alias.
    names: &'static str,
    /// The path of the key below the service. Empty if Compose has no such key.
    pub key: &'static str,
    pub form: Form,
}

/// How the values of a flag become the value of its key.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Form {
    /// The flag has no value, and the key is `true`.
    Switch,
    /// The last value.
    Single,
    /// A list of all values.
    Repeated,
    /// A mapping of all values, which have the form `NAME=VALUE`.
    Pairs,
    /// Docker's syntax differs from that of Compose.
    Converted,
}

const fn flag(names: &'static str, key: &'static str, form: Form) -> Flag {
    Flag { names, key, form }
}

/// In the order of the help: the common flags first.
#[rustfmt::skip]
pub const FLAGS: &[Flag] = &[
    flag("name",                      "container_name",                    Single),
    flag("publish -p",                "ports",                             Repeated),
    flag("volume -v",                 "volumes",                           Converted),
    flag("mount",                     "volumes",                           Converted),
    flag("env -e",                    "environment",                       Converted),
    flag("env-file",                  "env_file",                          Converted),
    flag("network net",               "networks",                          Converted),
    flag("network-alias net-alias",   "networks.*.aliases",                Converted),
    flag("restart",                   "restart",                           Single),
    flag("interactive -i",            "stdin_open",                        Switch),
    flag("tty -t",                    "tty",                               Switch),
    flag("entrypoint",                "entrypoint",                        Converted),
    flag("user -u",                   "user",                              Single),
    flag("workdir -w",                "working_dir",                       Single),
    flag("add-host",                  "extra_hosts",                       Repeated),
    flag("annotation",                "annotations",                       Repeated),
    flag("blkio-weight",              "blkio_config.weight",               Single),
    flag("blkio-weight-device",       "blkio_config.weight_device",        Converted),
    flag("cap-add",                   "cap_add",                           Repeated),
    flag("cap-drop",                  "cap_drop",                          Repeated),
    flag("cgroup-parent",             "cgroup_parent",                     Single),
    flag("cgroupns",                  "cgroup",                            Single),
    flag("cpu-count",                 "cpu_count",                         Single),
    flag("cpu-percent",               "cpu_percent",                       Single),
    flag("cpu-period",                "cpu_period",                        Single),
    flag("cpu-quota",                 "cpu_quota",                         Single),
    flag("cpu-rt-period",             "cpu_rt_period",                     Single),
    flag("cpu-rt-runtime",            "cpu_rt_runtime",                    Single),
    flag("cpu-shares -c",             "cpu_shares",                        Single),
    flag("cpus",                      "cpus",                              Single),
    flag("cpuset-cpus",               "cpuset",                            Single),
    flag("device",                    "devices",                           Converted),
    flag("device-cgroup-rule",        "device_cgroup_rules",               Repeated),
    flag("device-read-bps",           "blkio_config.device_read_bps",      Converted),
    flag("device-read-iops",          "blkio_config.device_read_iops",     Converted),
    flag("device-write-bps",          "blkio_config.device_write_bps",     Converted),
    flag("device-write-iops",         "blkio_config.device_write_iops",    Converted),
    flag("dns",                       "dns",                               Repeated),
    flag("dns-option dns-opt",        "dns_opt",                           Repeated),
    flag("dns-search",                "dns_search",                        Repeated),
    flag("domainname",                "domainname",                        Single),
    flag("expose",                    "expose",                            Repeated),
    flag("gpus",                      "gpus",                              Converted),
    flag("group-add",                 "group_add",                         Repeated),
    flag("health-cmd",                "healthcheck.test",                  Single),
    flag("health-interval",           "healthcheck.interval",              Single),
    flag("health-retries",            "healthcheck.retries",               Single),
    flag("health-start-interval",     "healthcheck.start_interval",        Single),
    flag("health-start-period",       "healthcheck.start_period",          Single),
    flag("health-timeout",            "healthcheck.timeout",               Single),
    flag("hostname -h",               "hostname",                          Single),
    flag("init",                      "init",                              Switch),
    flag("ip",                        "networks.*.ipv4_address",           Converted),
    flag("ip6",                       "networks.*.ipv6_address",           Converted),
    flag("ipc",                       "ipc",                               Single),
    flag("isolation",                 "isolation",                         Single),
    flag("label -l",                  "labels",                            Repeated),
    flag("label-file",                "labels",                        Converted),
    flag("link",                      "external_links",                    Converted),
    flag("link-local-ip",             "networks.*.link_local_ips",         Converted),
    flag("log-driver",                "logging.driver",                    Single),
    flag("log-opt",                   "logging.options",                   Pairs),
    flag("mac-address",               "mac_address",                       Single),
    flag("memory -m",                 "mem_limit",                         Single),
    flag("memory-reservation",        "mem_reservation",                   Single),
    flag("memory-swap",               "memswap_limit",                     Single),
    flag("memory-swappiness",         "mem_swappiness",                    Single),
    flag("no-healthcheck",            "healthcheck.disable",               Switch),
    flag("oom-kill-disable",          "oom_kill_disable",                  Switch),
    flag("oom-score-adj",             "oom_score_adj",                     Single),
    flag("pid",                       "pid",                               Single),
    flag("pids-limit",                "pids_limit",                        Single),
    flag("platform",                  "platform",                          Single),
    flag("privileged",                "privileged",                        Switch),
    flag("pull",                      "pull_policy",                       Single),
    flag("read-only",                 "read_only",                         Switch),
    flag("runtime",                   "runtime",                           Single),
    flag("security-opt",              "security_opt",                      Repeated),
    flag("shm-size",                  "shm_size",                          Single),
    flag("stop-signal",               "stop_signal",                       Single),
    flag("stop-timeout",              "stop_grace_period",                 Converted),
    flag("storage-opt",               "storage_opt",                       Pairs),
    flag("sysctl",                    "sysctls",                           Repeated),
    flag("tmpfs",                     "tmpfs",                             Repeated),
    flag("ulimit",                    "ulimits",                           Converted),
    flag("use-api-socket",            "use_api_socket",                    Switch),
    flag("userns",                    "userns_mode",                       Single),
    flag("uts",                       "uts",                               Single),
    flag("volume-driver",             "volumes.*.driver",                  Converted),
    flag("volumes-from",              "volumes_from",                      Converted),
    flag("attach -a",                 "",                                  Single),
    flag("cpuset-mems",               "",                                  Single),
    flag("detach-keys",               "",                                  Single),
    flag("disable-content-trust",     "",                                  Switch),
    flag("kernel-memory",             "",                                  Single),
    flag("sig-proxy",                 "",                                  Switch),
];

impl Flag {
    pub fn long(&self) -> &'static str {
        self.names.split(' ').next().unwrap_or_default()
    }

    /// The ID in clap, which must differ from that of a global flag such as `--user`.
    fn id(&self) -> String {
        format!("container-{}", self.long())
    }

    fn definition(&self) -> Arg {
        let mut arg = Arg::new(self.id()).long(self.long()).help_heading("Container options");
        if let Some((_, second)) = self.names.split_once(' ') {
            arg = match second.strip_prefix('-') {
                Some(short) => arg.short(short.chars().next()),
                None => arg.alias(second),
            };
        }
        arg = match self.key {
            "" => arg.help("Ignored with a warning: Compose has no such key"),
            key => arg.help(format!("The Compose key `{key}`")),
        };
        match self.form {
            Switch => arg.action(ArgAction::SetTrue),
            _ => arg.action(ArgAction::Append).value_name("VALUE").allow_hyphen_values(true),
        }
    }

    /// Whether the flag's key is at or above a path below the service, such as `ports.0`.
    fn covers(&self, path: &str) -> bool {
        let mut parts = path.split('.');
        self.key
            .split('.')
            .all(|part| parts.next().is_some_and(|other| part == other || part == "*"))
    }
}

/// The flags that were given, by their long names. A switch has no values.
#[derive(Clone, Debug, Default)]
pub struct RunFlags(BTreeMap<&'static str, Vec<String>>);

impl RunFlags {
    pub fn has(&self, long: &str) -> bool {
        self.0.contains_key(long)
    }

    pub fn values(&self, long: &str) -> &[String] {
        self.0.get(long).map_or(&[], Vec::as_slice)
    }

    /// The value that counts for a flag that cannot be repeated.
    pub fn last(&self, long: &str) -> Option<&str> {
        self.values(long).last().map(String::as_str)
    }

    pub fn given(&self) -> impl Iterator<Item = &'static Flag> {
        FLAGS.iter().filter(|flag| self.has(flag.long()))
    }

    /// The given flags that have set the key at a path below the service, such as `--volume or --mount`.
    pub fn origin_of(&self, path: &str) -> Option<String> {
        let is_below =
            |flag: &Flag| flag.key.strip_prefix(path).is_some_and(|rest| rest.starts_with('.'));
        let mut flags = Vec::from_iter(self.given().filter(|flag| flag.covers(path)));
        let longest = flags.iter().map(|flag| flag.key.len()).max();
        flags.retain(|flag| Some(flag.key.len()) == longest);
        if flags.is_empty() {
            flags.extend(self.given().filter(|flag| is_below(flag)));
        }
        let names = Vec::from_iter(flags.iter().map(|flag| format!("--{}", flag.long())));
        (!names.is_empty()).then(|| names.join(" or "))
    }
}

impl Args for RunFlags {
    fn augment_args(command: Command) -> Command {
        command.args(FLAGS.iter().map(Flag::definition))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for RunFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let values = |flag: &Flag| match flag.form {
            Switch => matches.get_flag(&flag.id()).then(Vec::new),
            _ => Some(matches.get_many::<String>(&flag.id())?.cloned().collect()),
        };
        Ok(RunFlags(FLAGS.iter().filter_map(|flag| Some((flag.long(), values(flag)?))).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}
