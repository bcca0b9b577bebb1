//! What a user means who types a command of Docker, or one of the other program.

use rkube_cli::error::did_you_mean;
use rkube_process::manual;

/// The commands that `rkubectl docker` has under Docker's names.
const OF_DOCKER: &str = "build run ps logs exec kill stop start restart rm pull push tag images rmi cp inspect login logout \
    load save network volume system";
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
const WITHOUT_EQUIVALENT: &str =
    "commit export import pause port rename search service unpause update";
/// The other commands of Docker that `rkubectl docker` lacks.
const ELSEWHERE: &str = "attach context create events info stack stats swarm top wait";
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
    if has(WITHOUT_EQUIVALENT, word) {
        return Some(format!(
            "rkube has no `docker {word}`; {} lists what it has instead.",
            manual::page("migration.md")
        ));
    }
    (!commands.is_empty()).then(|| did_you_mean(&commands))
}

/// The text after the error about a command that exists, if the `words` from its name on are meant for Docker.
pub fn of_misused_command(words: &[String]) -> Option<String> {
    if let [docker, word, ..] = words
        && docker == "docker"
        && (has(ELSEWHERE, word) || has(WITHOUT_EQUIVALENT, word))
    {
        let page = manual::page("migration.md");
        return Some(format!("{page} lists the equivalents of Docker's other commands."));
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
        ["compose", "pause", ..] => "compose stop".to_owned(),
        ["compose", "unpause", ..] => "compose start".to_owned(),
        ["compose", "attach", ..] => "compose logs --follow".to_owned(),
        ["compose", "volumes", ..] => "volume list --namespace PROJECT".to_owned(),
        ["image", "prune", ..] => "builder prune --images".to_owned(),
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
