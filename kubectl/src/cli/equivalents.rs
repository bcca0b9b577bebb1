//! What a user means who types a command of Docker, or one of the other program.

use rkube_cli::error::did_you_mean;

/// The commands that `rkubectl docker` has under Docker's names.
const OF_DOCKER: &str = "build run ps logs exec kill stop start restart rm pull push tag images rmi cp inspect login logout \
    load save network volume system info stats port";
/// The commands of `rkube`. A test there compares them.
pub const OF_RKUBE: &str = "up server agent doctor install upgrade stop uninstall token member snapshot backup rotate image \
    kubeconfig node cleanup hollow";
/// Further meanings of Docker's words.
const OTHERS: [(&str, &[&str]); 14] = [
    ("buildx", &["rkubectl build"]),
    ("container", &["rkubectl docker ps"]),
    ("context", &["rkubectl config get-contexts"]),
    ("down", &["rkubectl compose down"]),
    ("image", &["rkubectl docker images"]),
    ("images", &["rkube image list"]),
    ("info", &["rkubectl cluster-info"]),
    ("load", &["rkube image load"]),
    ("ps", &["rkubectl compose ps", "rkubectl get pods"]),
    ("stack", &["rkubectl compose up"]),
    ("stats", &["rkubectl top pods"]),
    ("swarm", &["rkubectl cluster create"]),
    ("up", &["rkubectl compose up"]),
    ("version", &["rkube --version"]),
];
/// The commands of Docker that `rkubectl docker` lacks, and what to do instead. The first match counts.
const INSTEAD: [(&[&str], &str); 16] = [
    (&["commit", "import"], "describe the image in a Dockerfile, and run `rkubectl docker build`"),
    (
        &["export", "diff"],
        "`rkubectl docker cp CONTAINER:/ -` writes a container's files as an archive",
    ),
    (
        &["history", "image history"],
        "`rkubectl docker image inspect` shows an image's layers and settings",
    ),
    (
        &["pause", "unpause", "checkpoint"],
        "use `rkubectl docker stop` and `start`, which keep the container's files",
    ),
    (&["rename", "update"], "remove the container and run it again; a named volume keeps its data"),
    (&["events", "system events"], "run `rkubectl events --all-namespaces --watch`"),
    (
        &["network connect", "network disconnect"],
        "a container keeps its networks; repeat `run` with one --network for each, or change the Compose file",
    ),
    (&["context"], "`rkubectl config get-contexts` and `use-context` choose the cluster"),
    (&["buildx"], "the nodes build, so there is no builder to manage; run `rkubectl docker build`"),
    (&["manifest", "trust", "scout"], "use a program for registries, such as skopeo"),
    (&["search"], "search on the registry's website"),
    (&["stack", "service"], "`rkubectl compose up` deploys services on all nodes"),
    (&["swarm"], "`rkubectl cluster create` makes a cluster of several machines"),
    (&["node"], "run `rkubectl get nodes`"),
    (
        &["secret", "config"],
        "declare it in the Compose file, or run `rkubectl create secret` or `create configmap`",
    ),
    (&["plugin"], "volumes of other systems need a CSI driver; see `rkubectl get storageclasses`"),
];
/// The flags of `docker run` that `rkubectl run` lacks, or that mean something else to it.
const RUN_FLAGS: &str = "-d -e -p -P -u -v -w --detach --entrypoint --env-file --mount --name --net --network --publish \
    --volume --workdir";

fn has(words: &str, word: &str) -> bool {
    words.split(' ').any(|known| known == word)
}

/// The text after the error about the unknown command `words[0]` of either program, if the word is known elsewhere.
pub fn of_unknown_command(words: &[String]) -> Option<String> {
    let word = words.first()?.as_str();
    // The next word may be a subcommand or a type. Later ones are not repeated, because they may be secret.
    let is_plain = |next: &&String| next.bytes().all(|byte| byte.is_ascii_lowercase());
    let typed = match words.get(1).filter(is_plain) {
        Some(next) => format!("{word} {next}"),
        None => word.to_owned(),
    };
    let mut commands = Vec::new();
    if super::command().find_subcommand(word).is_some() {
        commands.push(format!("rkubectl {typed}"));
    }
    if has(OF_DOCKER, word) {
        commands.push(format!("rkubectl docker {typed}"));
    }
    let others = OTHERS.iter().filter(|(known, _)| *known == word);
    commands.extend(others.flat_map(|(_, meanings)| *meanings).map(ToString::to_string));
    if has(OF_RKUBE, word) {
        // `rkube stop` stops the node, which the user of Docker does not want.
        commands.push(match word {
            "stop" => "rkube stop (stops rkube on this machine)".to_owned(),
            "up" => "rkube up (starts a cluster on this machine)".to_owned(),
            _ => format!("rkube {word}"),
        });
    }
    if commands.is_empty() { instead(words) } else { Some(did_you_mean(&commands)) }
}

/// What to do instead of the command of Docker with which `words` start, if rkube lacks it.
fn instead(words: &[String]) -> Option<String> {
    let is_typed =
        |command: &&&str| command.split(' ').eq(words.iter().take(command.split(' ').count()));
    INSTEAD.iter().find_map(|(commands, advice)| {
        let command = commands.iter().find(is_typed)?;
        Some(format!("rkube has no `docker {command}`; {advice}."))
    })
}

/// The text after the error about a command that exists, if the `words` from its name on are meant for Docker.
pub fn of_misused_command(words: &[String]) -> Option<String> {
    if words.first().is_some_and(|word| word == "docker") {
        return instead(super::from_command(&super::command(), words));
    }
    let words = Vec::from_iter(words.iter().map(String::as_str).take_while(|word| *word != "--"));
    let has_flag = |flags: &str| {
        words.iter().any(|word| has(flags, word.split_once('=').map_or(*word, |(flag, _)| flag)))
    };
    let has_image = words.iter().any(|word| word.starts_with("--image"));
    let meant = match words[..] {
        ["run", ..] if !has_image && (has_flag(RUN_FLAGS) || has_flag("--rm")) => {
            "docker run".to_owned()
        }
        ["volume", verb @ ("create" | "rm" | "inspect"), ..] => format!("docker volume {verb}"),
        ["compose", "events", ..] => "events --namespace PROJECT --watch".to_owned(),
        ["compose", "commit", ..] => "compose build".to_owned(),
        ["compose", "export", ..] => "compose cp SERVICE:/ -".to_owned(),
        ["compose", "pause", ..] => "compose stop".to_owned(),
        ["compose", "unpause", ..] => "compose start".to_owned(),
        ["compose", "attach", ..] => "docker attach CONTAINER".to_owned(),
        ["compose", "volumes", ..] => "docker volume ls --namespace PROJECT".to_owned(),
        ["image", "prune", ..] => "docker image prune".to_owned(),
        ["up", ..] if has_flag("-d --detach --build --wait -f --file") => "compose up".to_owned(),
        ["stop", name, ..] if !name.starts_with('-') => "docker stop".to_owned(),
        _ => return None,
    };
    Some(did_you_mean(&[format!("rkubectl {meant}")]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggested_docker_commands_exist() {
        for word in OF_DOCKER.split(' ') {
            let line = ["rkubectl", "docker", word, "--help"].map(Into::into);
            let outcome = crate::cli::parse(crate::cli::docker_aliases::expand(&line));
            assert_eq!(outcome.unwrap_err().kind(), clap::error::ErrorKind::DisplayHelp, "{word}");
        }
    }
}
