//! Compares the translation of `docker run` with a real Docker Engine: `make test-docker`.
//!
//! The engine creates each container. Its description is rewritten as a Compose service, and both services pass through
//! the loader. A field of the description that is neither used nor empty is a difference.

use super::parse;
use crate::docker::args::RunArgs;
use crate::docker::definition::Fragment;
use crate::docker::loader::Loader;
use crate::docker::translate::{DEFAULT_NETWORK, Directories, network_key, translate};
use rkube_api::object::{fields, list, text};
use rkube_testing::docker::{Engine, PACKAGES_VARIABLE};
use serde_json::{Value, json};

/// A file with further command lines, each a JSON list of the words after `docker run`.
const LINES_VARIABLE: &str = "RKUBE_RUN_LINES";

const LINES: [&str; 16] = [
    "-itp4000:3000 --rm --name=a.b -w /w -u 1:2 -h box --domainname x.test app sh -c -- --rm",
    "-p 53:53/udp -p 127.0.0.1::80 -p [::1]:81:82 -p 90-91:100-101 -p 7000-7009:70 -p=83 --expose 1-2/udp -P app",
    "-v data:/a -v /b -v /etc/c:/c:ro,z -v ./d:/d -v .:/e --tmpfs /f:size=1m --tmpfs /g --read-only app",
    "--mount type=bind,src=./a,dst=/a,ro,bind-propagation=rslave --mount source=data,target=/b,volume-nocopy,volume-subpath=s app",
    "--mount type=tmpfs,destination=/t,tmpfs-size=2m,tmpfs-mode=1770 --mount dst=/anonymous,readonly=false app",
    "--mount src=nfs,dst=/n,volume-driver=local,volume-opt=type=nfs,\"volume-opt=o=addr=a,ro\",volume-opt=device=:/x app",
    "-e A=1 -e A=2 -e B= -e C==x -e NOT_SET -e PATH --env-file variables -l a=1 -l b --label-file variables app",
    "--net n1 --net-alias a --network-alias b --ip 10.0.0.2 --network name=n2,alias=c,alias=d app",
    "--network host --pid host --ipc host --uts host --userns host --cgroupns host --privileged --init app",
    "--add-host a:10.0.0.1 --add-host b=host-gateway --dns 10.0.0.53 --dns-opt ndots:2 --dns-search x.test app",
    "-m 1.5g --memory-reservation 64M --memory-swap -1 --cpus .5 -c 512 --cpuset-cpus 0-1 --shm-size 1gb --pids-limit 9 app",
    "--ulimit nofile=1:2 --ulimit memlock=-1 --sysctl net.a=1 --cap-add NET_ADMIN --cap-drop ALL --group-add 5 app",
    "--health-cmd true --health-interval 90s --health-retries 2 --health-start-period 1m --health-timeout 1s app",
    "--restart on-failure:3 --stop-signal HUP --stop-timeout 90 --entrypoint= --no-healthcheck app true",
    "--device /dev/a --device /dev/b:r --device /dev/c:/dev/d:rw --gpus all --runtime io.containerd.runc.v2 app",
    "--gpus \"device=0,1\" --log-driver local --log-opt max-size=1m --security-opt no-new-privileges --link db:x --link cache --volumes-from cache:ro app",
];

/// The description's fields whose values are those of a Compose key.
#[rustfmt::skip]
const SAME_VALUE: [(&str, &str); 49] = [
    ("/Image", "image"), ("/Cmd", "command"), ("/Hostname", "hostname"), ("/Domainname", "domainname"), ("/User", "user"),
    ("/Tty", "tty"), ("/OpenStdin", "stdin_open"), ("/WorkingDir", "working_dir"), ("/StopSignal", "stop_signal"),
    ("/Labels", "labels"), ("/Env", "environment"), ("/Name", "container_name"),
    ("/HostConfig/CapAdd", "cap_add"), ("/HostConfig/CapDrop", "cap_drop"), ("/HostConfig/CgroupnsMode", "cgroup"),
    ("/HostConfig/Dns", "dns"), ("/HostConfig/DnsOptions", "dns_opt"), ("/HostConfig/DnsSearch", "dns_search"),
    ("/HostConfig/ExtraHosts", "extra_hosts"), ("/HostConfig/GroupAdd", "group_add"), ("/HostConfig/IpcMode", "ipc"),
    ("/HostConfig/PidMode", "pid"), ("/HostConfig/UTSMode", "uts"), ("/HostConfig/UsernsMode", "userns_mode"),
    ("/HostConfig/Privileged", "privileged"), ("/HostConfig/ReadonlyRootfs", "read_only"), ("/HostConfig/Init", "init"),
    ("/HostConfig/SecurityOpt", "security_opt"), ("/HostConfig/ShmSize", "shm_size"), ("/HostConfig/Sysctls", "sysctls"),
    ("/HostConfig/Runtime", "runtime"), ("/HostConfig/Memory", "mem_limit"), ("/HostConfig/MemorySwap", "memswap_limit"),
    ("/HostConfig/MemoryReservation", "mem_reservation"), ("/HostConfig/CpuShares", "cpu_shares"),
    ("/HostConfig/CpuPeriod", "cpu_period"), ("/HostConfig/CpuQuota", "cpu_quota"), ("/HostConfig/CpusetCpus", "cpuset"),
    ("/HostConfig/PidsLimit", "pids_limit"), ("/HostConfig/OomScoreAdj", "oom_score_adj"),
    ("/HostConfig/OomKillDisable", "oom_kill_disable"), ("/HostConfig/CgroupParent", "cgroup_parent"),
    ("/HostConfig/Isolation", "isolation"), ("/HostConfig/Annotations", "annotations"),
    ("/HostConfig/StorageOpt", "storage_opt"), ("/HostConfig/DeviceCgroupRules", "device_cgroup_rules"),
    ("/HostConfig/BlkioWeight", "blkio_config.weight"), ("/HostConfig/LogConfig/Type", "logging.driver"),
    ("/HostConfig/LogConfig/Config", "logging.options"),
];

/// The fields that concern only the client, or that follow from others.
const IMPLIED: [&str; 6] = [
    "/AttachStdin",
    "/AttachStdout",
    "/AttachStderr",
    "/StdinOnce",
    "/HostConfig/MaskedPaths",
    "/HostConfig/ReadonlyPaths",
];

#[test]
#[ignore = "needs Docker Engine: make test-docker"]
fn docker_engine_creates_the_same_container() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("variables"), "# text\nQUOTED=\"a\" # b\n A=0\nHOME\n").unwrap();
    std::fs::create_dir(dir.path().join("a")).unwrap();
    let directories = Directories { working: dir.path().into(), ..Directories::current().unwrap() };
    let oracle = Oracle::start(&directories);
    let defaults = theirs(oracle.describe(&["app".into()]).unwrap(), &directories);
    let without_defaults = |mut description: Value| {
        if let Some(service) = description["service"].as_object_mut() {
            service.retain(|key, value| defaults["service"][key] != *value);
        }
        description
    };

    let mut lines = Vec::from(LINES.map(|line| Vec::from_iter(line.split(' ').map(String::from))));
    if let Some(path) = std::env::var_os(LINES_VARIABLE).filter(|path| !path.is_empty()) {
        let text = std::fs::read_to_string(path).unwrap();
        lines.extend(text.lines().map(|line| serde_json::from_str::<Vec<String>>(line).unwrap()));
    }
    let mut differences = Vec::new();
    let mut rejected_by_both = 0;
    for words in &lines {
        let args = parse(words.iter().map(String::as_str)).map_err(|error| error.to_string());
        if let Ok(args) = &args {
            // The engine rejects an invalid name again when it creates the container.
            let _ = oracle.docker(&["tag", "app", &args.words[0]]);
        }
        let ours =
            args.and_then(|args| ours(&args, &directories).map_err(|error| error.to_string()));
        let theirs = oracle.describe(words).map(|created| theirs(created, &directories));
        match (ours.map(without_defaults), theirs.map(without_defaults)) {
            (Ok(ours), Ok(theirs)) if ours == theirs => {}
            (Ok(ours), Ok(theirs)) => {
                differences.push(format!("{words:?}\n  rkube:  {ours}\n  Docker: {theirs}"))
            }
            (Ok(_), Err(error)) => differences.push(format!("{words:?}\n  Docker: {error}")),
            (Err(error), Ok(_)) => differences.push(format!("{words:?}\n  rkube: {error}")),
            (Err(_), Err(_)) => rejected_by_both += 1,
        }
    }
    let equal = lines.len() - differences.len() - rejected_by_both;
    println!(
        "{equal} lines are equal, {rejected_by_both} are rejected by both, and {} differ",
        differences.len()
    );
    assert!(differences.is_empty() && equal >= LINES.len(), "{}", differences.join("\n"));
}

/// An engine with the empty image `app`, and with the containers that [`LINES`] refers to.
struct Oracle<'a> {
    engine: Engine,
    directories: &'a Directories,
}

impl<'a> Oracle<'a> {
    fn start(directories: &'a Directories) -> Self {
        let packages = std::env::var_os(PACKAGES_VARIABLE).expect(PACKAGES_VARIABLE);
        let oracle = Oracle { engine: Engine::start(packages.as_ref()), directories };
        std::fs::write(directories.working.join("empty.tar"), [0; 1024]).unwrap();
        let changes = [r#"--change=CMD ["default"]"#, r#"--change=ENTRYPOINT ["init"]"#];
        oracle.docker(&[&["import"], &changes[..], &["empty.tar", "app"]].concat()).unwrap();
        for name in ["db", "cache"] {
            oracle.docker(&["create", "--name", name, "app"]).unwrap();
        }
        oracle
    }

    /// Returns stdout, or stderr if the command fails.
    fn docker(&self, words: &[&str]) -> Result<String, String> {
        let working = &self.directories.working;
        let mut client = self.engine.client();
        let output = client.args(words).current_dir(working).env("PWD", working).output().unwrap();
        let trimmed = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
        output.status.success().then(|| trimmed(&output.stdout)).ok_or(trimmed(&output.stderr))
    }

    /// Creates a container with the words after `docker run`, and removes it again.
    fn describe(&self, words: &[String]) -> Result<Created, String> {
        let words = words.iter().map(String::as_str);
        let is_named = words.clone().any(|word| word.starts_with("--name"));
        let flags = words.filter(|word| !matches!(*word, "-d" | "--detach"));
        let id =
            self.docker(&Vec::from_iter(["create", "--pull=never"].into_iter().chain(flags)))?;
        let inspected = self.docker(&["inspect", "--format=json", &id]).unwrap();
        self.docker(&["rm", &id]).unwrap();
        let [inspected] = serde_json::from_str::<[Value; 1]>(&inspected).unwrap();
        Ok(Created::new(inspected, is_named))
    }
}

fn ours(args: &RunArgs, directories: &Directories) -> rkube_cli::error::Result<Value> {
    let mut description = normalized(&translate(args, directories)?, directories)?;
    description["flags"] = json!([args.rm, args.publish_all]);
    Ok(description)
}

fn theirs(mut created: Created, directories: &Directories) -> Value {
    let flags = ["/HostConfig/AutoRemove", "/HostConfig/PublishAllPorts"]
        .map(|field| created.take(field) == true);
    let fragment = created.take_fragment();
    let mut description = normalized(&fragment, directories)
        .unwrap_or_else(|error| json!({"error": error.to_string()}));
    description["flags"] = json!(flags);
    if !is_empty(&created.0) {
        description["unused"] = created.0;
    }
    description
}

/// The loaded project, without the differences that have no effect.
fn normalized(fragment: &Fragment, directories: &Directories) -> rkube_cli::error::Result<Value> {
    let loader = Loader { name: "app", flags: &Default::default(), directories };
    let mut model = loader.load(&fragment.document("app"))?.model;
    let mut service = model["services"]["app"].take();
    let declared = |entry: &Value| {
        let (range, protocol) = text(entry).split_once('/').unwrap_or((text(entry), "tcp"));
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let ports = first.parse::<u16>().unwrap()..=last.parse().unwrap();
        Vec::from_iter(ports.map(|port| json!(format!("{port}/{protocol}"))))
    };
    let published = list(&service["ports"])
        .iter()
        .map(|port| json!(format!("{}/{}", port["target"], text(&port["protocol"]))));
    service["expose"] =
        list(&service["expose"]).iter().flat_map(declared).chain(published).collect();
    for key in ["cap_add", "cap_drop"] {
        let names =
            list(&service[key]).iter().map(|name| text(name).to_uppercase().replace("CAP_", ""));
        service[key] = names.collect();
    }
    let service = service.as_object_mut().unwrap();
    for key in ["ports", "expose", "volumes", "tmpfs", "cap_add", "cap_drop"] {
        if let Some(items) = service.get_mut(key).and_then(Value::as_array_mut) {
            items.sort_by_key(Value::to_string);
            items.dedup();
        }
    }
    if let Some(variables) = service.get_mut("environment").and_then(Value::as_object_mut) {
        variables.retain(|_, value| !value.is_null());
    }
    service.retain(|key, value| {
        let is_default =
            matches!((key.as_str(), text(value)), ("restart", "no") | ("pull_policy", "missing"));
        !is_default && !value.is_null() && *value != json!({})
    });
    Ok(json!({"service": service, "volumes": model["volumes"], "networks": model["networks"]}))
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().all(|item| *item == 0),
        Value::Object(entries) => entries.values().all(is_empty),
        _ => [Value::Null, json!(false), json!(0), json!("")].contains(value),
    }
}

/// The configuration of a container, from which the fields are removed as they are rewritten.
struct Created(Value);

impl Created {
    /// Leaves out what the engine has derived.
    fn new(mut inspected: Value, is_named: bool) -> Self {
        let mut config = inspected["Config"].take();
        config["HostConfig"] = inspected["HostConfig"].take();
        config["Networks"] = inspected["NetworkSettings"]["Networks"].take();
        if is_named {
            config["Name"] = text(&inspected["Name"]).trim_start_matches('/').into();
        }
        let host = &mut config["HostConfig"];
        if host["MemorySwap"].as_i64() == host["Memory"].as_i64().map(|bytes| 2 * bytes) {
            host["MemorySwap"].take();
        }
        if let Some(options) = host["SecurityOpt"].as_array_mut() {
            options.retain(|option| option != "label=disable");
        }
        let has_machines_name = host["NetworkMode"] == "host" || host["UTSMode"] == "host";
        if has_machines_name || config["Hostname"] == text(&inspected["Id"])[..12] {
            config["Hostname"].take();
        }
        let mut created = Created(config);
        for pointer in IMPLIED {
            created.take(pointer);
        }
        created
    }

    fn take(&mut self, pointer: &str) -> Value {
        self.0.pointer_mut(pointer).map(Value::take).unwrap_or_default()
    }

    fn take_each(&mut self, pointer: &str, rewrite: impl FnMut(&Value) -> Value) -> Value {
        list(&self.take(pointer)).iter().map(rewrite).collect()
    }

    fn take_fragment(&mut self) -> Fragment {
        let mut fragment = Fragment::default();
        let mut keys = Vec::from(SAME_VALUE.map(|(pointer, key)| (key, self.take(pointer))));
        keys.extend(self.take_settings());
        keys.extend(self.take_devices());
        keys.push(("volumes", self.take_mounts(&mut fragment)));
        keys.push(self.take_networks(&mut fragment));
        for (key, value) in keys {
            let is_set = match &value {
                Value::Object(entries) => !entries.is_empty(),
                other => !is_empty(other),
            };
            if is_set {
                *key.split('.').fold(&mut fragment.service, |parent, key| &mut parent[key]) = value;
            }
        }
        // The image has an entrypoint, so a container without one has reset it.
        fragment.service["entrypoint"] = json!(list(&self.take("/Entrypoint")));
        fragment
    }

    fn take_settings(&mut self) -> Vec<(&'static str, Value)> {
        // The default of this field is -1.
        let swappiness =
            Some(self.take("/HostConfig/MemorySwappiness")).filter(|value| *value != -1);
        let mut restart = text(&self.take("/HostConfig/RestartPolicy/Name")).to_owned();
        if let Some(count @ 1..) = self.take("/HostConfig/RestartPolicy/MaximumRetryCount").as_u64()
        {
            restart += &format!(":{count}");
        }
        let mut ports = Vec::new();
        for (port, bindings) in fields(&self.take("/HostConfig/PortBindings")) {
            let (target, protocol) = port.split_once('/').unwrap();
            for binding in list(bindings) {
                let mut port = json!({"target": target, "protocol": protocol, "published": binding["HostPort"]});
                if binding["HostIp"] != "" {
                    port["host_ip"] = binding["HostIp"].clone();
                }
                ports.push(port);
            }
        }
        let tmpfs = self.take("/HostConfig/Tmpfs");
        let tmpfs = fields(&tmpfs).map(|(path, options)| {
            format!("{path}:{}", text(options)).trim_end_matches(':').to_owned()
        });
        let ulimits = self.take("/HostConfig/Ulimits");
        let ulimits = list(&ulimits).iter().map(|limit| {
            (text(&limit["Name"]), json!({"soft": limit["Soft"], "hard": limit["Hard"]}))
        });
        let test = self.take("/Healthcheck/Test");
        let is_disabled = test == json!(["NONE"]);
        let mut duration = |pointer: &str, unit: &str| {
            json!(self.take(pointer).as_u64().map(|count| format!("{count}{unit}")))
        };
        vec![
            ("stop_grace_period", duration("/StopTimeout", "s")),
            ("healthcheck.interval", duration("/Healthcheck/Interval", "ns")),
            ("healthcheck.timeout", duration("/Healthcheck/Timeout", "ns")),
            ("healthcheck.start_period", duration("/Healthcheck/StartPeriod", "ns")),
            ("healthcheck.start_interval", duration("/Healthcheck/StartInterval", "ns")),
            ("healthcheck.retries", self.take("/Healthcheck/Retries")),
            if is_disabled {
                ("healthcheck.disable", json!(true))
            } else {
                ("healthcheck.test", test)
            },
            ("mem_swappiness", json!(swappiness)),
            ("restart", json!(restart)),
            ("ports", json!(ports)),
            (
                "expose",
                fields(&self.take("/ExposedPorts")).map(|(port, _)| port.as_str()).collect(),
            ),
            ("tmpfs", tmpfs.collect()),
            ("ulimits", ulimits.collect()),
            (
                "cpus",
                json!(
                    self.take("/HostConfig/NanoCpus")
                        .as_f64()
                        .filter(|nanos| *nanos > 0.0)
                        .map(|nanos| nanos / 1e9)
                ),
            ),
            (
                "volumes_from",
                self.take_each("/HostConfig/VolumesFrom", |source| {
                    json!(format!("container:{}", text(source)))
                }),
            ),
        ]
    }

    fn take_devices(&mut self) -> [(&'static str, Value); 2] {
        let devices = self.take_each("/HostConfig/Devices", |device| {
            json!({"source": device["PathOnHost"], "target": device["PathInContainer"], "permissions": device["CgroupPermissions"]})
        });
        let gpus = self.take_each("/HostConfig/DeviceRequests", |request| {
            let mut gpus =
                json!({"driver": request["Driver"], "capabilities": request["Capabilities"][0]});
            match &request["DeviceIDs"] {
                Value::Null => gpus["count"] = request["Count"].clone(),
                ids => gpus["device_ids"] = ids.clone(),
            }
            gpus
        });
        [("devices", devices), ("gpus", gpus)]
    }

    fn take_mounts(&mut self, fragment: &mut Fragment) -> Value {
        let mut mounts =
            Vec::from_iter(fields(&self.take("/Volumes")).map(|(path, _)| json!(path)));
        for bind in list(&self.take("/HostConfig/Binds")) {
            if let Some((name, _)) =
                text(bind).split_once(':').filter(|(source, _)| !source.contains('/'))
            {
                fragment.volumes.insert(name.into(), json!({"external": true}));
            }
            mounts.push(bind.clone());
        }
        for given in list(&self.take("/HostConfig/Mounts")) {
            let mut mount = json!({});
            for (pointer, path) in [
                ("/Type", "type"),
                ("/Source", "source"),
                ("/Target", "target"),
                ("/ReadOnly", "read_only"),
                ("/Consistency", "consistency"),
                ("/BindOptions/Propagation", "bind.propagation"),
                ("/VolumeOptions/NoCopy", "volume.nocopy"),
                ("/VolumeOptions/Subpath", "volume.subpath"),
                ("/TmpfsOptions/SizeBytes", "tmpfs.size"),
                ("/TmpfsOptions/Mode", "tmpfs.mode"),
            ] {
                if let Some(value) = given.pointer(pointer) {
                    *path.split('.').fold(&mut mount, |parent, key| &mut parent[key]) =
                        value.clone();
                }
            }
            let driver = &given["VolumeOptions"]["DriverConfig"];
            match (text(&given["Type"]), given["Source"].as_str()) {
                ("bind", _) => mount["bind"]["create_host_path"] = json!(false),
                ("volume", Some(name)) if is_empty(driver) => {
                    drop(fragment.volumes.insert(name.into(), json!({"external": true})))
                }
                ("volume", Some(name)) => {
                    fragment.volumes.insert(
                        name.into(),
                        json!({"driver": driver["Name"], "driver_opts": driver["Options"]}),
                    );
                }
                _ => {}
            }
            mounts.push(mount);
        }
        mounts.into()
    }

    fn take_networks(&mut self, fragment: &mut Fragment) -> (&'static str, Value) {
        let mode = self.take("/HostConfig/NetworkMode");
        let mut endpoints = self.take("/Networks");
        // A link has the form `/NAME:/CONTAINER/ALIAS`.
        let link = |link: &Value| {
            let (name, path) = text(link).strip_prefix('/')?.split_once(':')?;
            let (_, alias) = path.rsplit_once('/')?;
            (name != alias).then(|| format!("{name}:{alias}"))
        };
        let links = self.take("/HostConfig/Links");
        fragment.service["external_links"] = list(&links).iter().filter_map(link).collect();
        if matches!(text(&mode), "host" | "none") || text(&mode).starts_with("container:") {
            return ("network_mode", mode);
        }
        if endpoints[text(&mode)].is_null() {
            endpoints[text(&mode)] = json!({});
        }
        let mut networks = json!({});
        for (name, endpoint) in fields(&endpoints) {
            let settings = [
                ("aliases", &endpoint["Aliases"]),
                ("ipv4_address", &endpoint["IPAMConfig"]["IPv4Address"]),
                ("ipv6_address", &endpoint["IPAMConfig"]["IPv6Address"]),
            ];
            let settings = Value::from_iter(
                settings
                    .into_iter()
                    .filter(|(_, value)| !is_empty(value))
                    .map(|(key, value)| (key, value.clone())),
            );
            if let Some(address) = endpoint["MacAddress"].as_str().filter(|text| !text.is_empty()) {
                fragment.service["mac_address"] = address.into();
            }
            let is_default = matches!(name.as_str(), "default" | "bridge");
            let key = network_key(if is_default { DEFAULT_NETWORK } else { name });
            fragment
                .networks
                .insert(key.clone(), if is_default { json!({}) } else { json!({"name": name}) });
            networks[key] = settings;
        }
        ("networks", networks)
    }
}
