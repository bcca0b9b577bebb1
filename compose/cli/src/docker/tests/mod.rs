//! Tests of the translation of `docker run`, from the command line to the planner's verdict.

use super::loader::Loader;
#[cfg(unix)]
mod oracle;

use super::args::{DockerVerb, RunArgs};
use super::definition::Fragment;
use super::flags::FLAGS;
use super::translate::{Directories, translate};
use clap::Parser;
use rkube_cli::error::Result;
use serde_json::{Value, json};

#[derive(Parser)]
#[command(args_override_self = true)]
struct Cli {
    #[command(subcommand)]
    verb: DockerVerb,
}

/// Parses the words after `docker run`.
fn parse<'a>(words: impl IntoIterator<Item = &'a str>) -> Result<RunArgs, clap::Error> {
    let cli = Cli::try_parse_from(["docker", "run"].into_iter().chain(words))?;
    let DockerVerb::Run(args) = cli.verb else { unreachable!() };
    Ok(args)
}

fn directories() -> Directories {
    Directories { working: "/srv/app".into(), home: "/home/ann".into(), is_remote: false }
}

fn fragment(line: &str) -> Fragment {
    translate(&parse(line.split(' ')).unwrap(), &directories()).unwrap()
}

/// The loaded service and the warnings.
fn checked(line: &str) -> Result<(Value, Vec<String>)> {
    let args = parse(line.split(' ')).unwrap();
    let loader = Loader { name: "web.1", flags: &args.flags, directories: &directories() };
    let fragment = translate(&args, loader.directories)?;
    let (checked, warnings) = loader.check(&fragment.document(loader.name))?;
    Ok((checked.project.model["services"][loader.name].clone(), warnings))
}

#[test]
fn flags_become_the_keys_that_a_user_would_write() {
    let line = "-dp 3306:3306 --network todo-app --network-alias mysql -v todo-data:/var/lib/mysql -v ./conf:/conf:ro \
                -e DATABASE=todos --restart=always -m 1g --entrypoint /init mysql:8.0 --port=1 -d";
    let expected = json!({
        "name": "docker-run",
        "services": {"db": {
            "image": "mysql:8.0",
            "entrypoint": ["/init"],
            "command": ["--port=1", "-d"],
            "environment": ["DATABASE=todos"],
            "mem_limit": "1g",
            "networks": {"docker-todo-app": {"aliases": ["mysql"]}},
            "ports": ["3306:3306"],
            "restart": "always",
            "volumes": ["todo-data:/var/lib/mysql", "/srv/app/conf:/conf:ro"],
        }},
        "networks": {"docker-todo-app": {"name": "todo-app"}},
        "volumes": {"todo-data": {"external": true}},
    });
    assert_eq!(fragment(line).document("db"), expected);
}

#[test]
fn every_flag_reaches_the_planner_under_its_key() {
    for flag in FLAGS.iter().filter(|flag| !flag.key.is_empty()) {
        let long = flag.long();
        let value = match long {
            "env-file" | "label-file" | "volume-driver" => continue,
            _ if flag.form == super::flags::Form::Switch => "",
            "name" | "network" | "network-alias" => "=ab",
            "volume" | "tmpfs" => "=/a",
            "mount" => "=dst=/a",
            "link" => "=a:b",
            "add-host" => "=a:10.0.0.1",
            "cgroupns" => "=host",
            "pull" => "=never",
            "ulimit" | "env" | "log-opt" | "storage-opt" => "=core=1",
            "health-retries" | "health-cmd" => "=1",
            _ if long.starts_with("health-") => "=1s",
            _ if flag.key.starts_with("blkio_config.") && long != "blkio-weight" => "=/dev/a:100",
            _ => "=10",
        };
        let args = parse([format!("--{long}{value}").as_str(), "app"]).unwrap();
        let loader = Loader { name: "app", flags: &args.flags, directories: &directories() };
        let document = translate(&args, loader.directories).unwrap().document("app");
        let project = loader.load(&document).unwrap_or_else(|error| panic!("--{long}: {error}"));
        let pointer =
            format!("/services/app/{}", flag.key.replace('*', "docker-bridge").replace('.', "/"));
        assert!(project.model.pointer(&pointer).is_some(), "--{long}: {}", project.model);
    }
}

#[test]
fn problems_name_their_flag() {
    let (_, warnings) =
        checked("--oom-score-adj -1 --log-opt max-size=1m -v /a:/a:odd app").unwrap();
    let starts = [
        "the unknown volume option",
        "--log-opt (Compose key logging): ignored",
        "--oom-score-adj (Compose",
    ];
    assert!(
        warnings.len() == 3 && warnings.iter().zip(starts).all(|(w, start)| w.starts_with(start)),
        "{warnings:?}"
    );
    for (line, start) in [
        ("-p 80:http app", "--publish (Compose key ports): invalid port"),
        ("-m lots app", "--memory (Compose key mem_limit): invalid size"),
        (
            "--network n1 --ip 10.0.0.2 app",
            "--ip (Compose key networks): pods cannot have fixed addresses",
        ),
        ("--network container:db app", "--network (Compose key network_mode): "),
        (
            "-v /var/run/docker.sock:/s app",
            "--volume (Compose key volumes): there is no Docker daemon",
        ),
        ("-v /var/run/docker.sock:/var/run/docker.sock traefik", "there is no Docker daemon"),
        ("-v data/db:/db app", "invalid argument \"data/db:/db\" for --volume: expected the name"),
        ("--volumes-from db app", "--volumes-from (Compose key volumes_from): "),
        (
            "--mount type=bind,src=/a,dst=/a,readonly=yes app",
            "invalid argument \"readonly=yes\" for --mount",
        ),
        ("--mount dst=/a,volume-opt=type=nfs app", "invalid argument"),
        ("--network host --network-alias a app", "the network host has no aliases"),
    ] {
        let error = checked(line).unwrap_err().to_string();
        assert!(error.starts_with(&format!("error: {start}")), "{line}: {error}");
    }
}

#[test]
fn text_is_never_interpolated_or_retyped() {
    let (service, _) =
        checked("-e A=${HOME} -e $B=no -l c=$$ --entrypoint $x app $(id) 010 null ~ \"").unwrap();
    assert_eq!(service["environment"], json!({"A": "${HOME}", "$B": "no"}));
    assert_eq!(service["labels"], json!({"c": "$$"}));
    assert_eq!(service["entrypoint"], json!(["$x"]));
    assert_eq!(service["command"], json!(["$(id)", "010", "null", "~", "\""]));
}

#[test]
fn remote_cluster_gets_the_files_of_the_home_and_the_working_directory() {
    let line = "-v /home/ann/a:/1 -v /srv/app/b:/2 -v ../c:/3 -v /etc/localtime:/4 app";
    let sources = |working: &str| {
        let directories = Directories { working: working.into(), is_remote: true, ..directories() };
        translate(&parse(line.split(' ')).unwrap(), &directories).unwrap().service["volumes"].take()
    };
    assert_eq!(
        sources("/srv/app"),
        json!(["/home/ann/a:/1", "../../srv/app/b:/2", "../../srv/c:/3", "/etc/localtime:/4"])
    );
    assert_eq!(
        sources("/"),
        json!(["/home/ann/a:/1", "/srv/app/b:/2", "../../c:/3", "/etc/localtime:/4"])
    );
}
