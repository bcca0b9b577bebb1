//! Rewrites Docker's other spellings of commands before the command line is parsed, so that each is defined once.

use super::from_command;
use clap::{Args, Command};
use rkube_cli::flags::GlobalFlags;
use std::ffi::OsString;

/// The words after `docker`, and the command of rkubectl that they stand for. The first match counts.
const ALIASES: [(&str, &str); 27] = [
    ("compose", "compose"),
    ("build", "build"),
    ("buildx build", "build"),
    ("buildx version", "docker --version"),
    ("buildx prune", "builder prune"),
    ("buildx du", "builder du"),
    ("system info", "docker info"),
    ("builder build", "build"),
    ("builder", "builder"),
    ("image build", "build"),
    ("image ls", "docker images"),
    ("image list", "docker images"),
    ("image rm", "docker rmi"),
    ("image remove", "docker rmi"),
    ("image pull", "docker pull"),
    ("image push", "docker push"),
    ("image load", "docker load"),
    ("image save", "docker save"),
    ("image tag", "docker tag"),
    ("container ls", "docker ps"),
    ("container list", "docker ps"),
    ("container remove", "docker rm"),
    ("container inspect", "docker inspect --type=container"),
    ("container prune", "docker container prune"),
    ("container --help", "docker --help"),
    ("container -h", "docker --help"),
    ("container", "docker"),
];

/// Expands an alias in a command line of rkubectl, which starts with the program's name.
pub fn expand(args: &[OsString]) -> Vec<OsString> {
    let mut expanded = args.to_vec();
    let texts = Vec::from_iter(args.iter().map(|arg| arg.to_string_lossy().into_owned()));
    let globals = GlobalFlags::augment_args(Command::new("rkubectl"));
    let from_verb = from_command(&globals, &texts);
    if from_verb.first().is_none_or(|verb| verb != "docker") {
        return expanded;
    }
    if from_verb[1..] == ["-v"] {
        expanded[args.len() - 1] = "--version".into();
        return expanded;
    }
    // Global flags may also follow `docker`.
    let words = from_command(&globals, from_verb);
    if words.first().is_some_and(|word| word == "help") {
        expanded.remove(args.len() - words.len());
        expanded.push("--help".into());
        return expand(&expanded);
    }
    for (typed, meant) in ALIASES {
        let typed = Vec::from_iter(typed.split(' ').map(String::from));
        if words.starts_with(&typed) {
            let start = args.len() - words.len();
            expanded.splice(start..start + typed.len(), meant.split(' ').map(OsString::from));
            expanded.remove(args.len() - from_verb.len());
            break;
        }
    }
    expanded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_words_of_the_command_are_replaced() {
        for (typed, expected) in [
            ("docker compose up", "compose up"),
            (
                "-n docker docker --context=a -v 6 compose -f x up",
                "-n docker --context=a -v 6 compose -f x up",
            ),
            (
                "--warnings-as-errors -nshop docker container ls -a",
                "--warnings-as-errors -nshop docker ps -a",
            ),
            ("docker container rm build", "docker rm build"),
            ("docker run docker compose", "docker run docker compose"),
            ("docker --help", "docker --help"),
            ("docker help image ls", "docker images --help"),
            ("docker -v", "docker --version"),
            ("docker container inspect db", "docker inspect --type=container db"),
            ("-n docker compose up", "-n docker compose up"),
            ("exec dind -- docker build .", "exec dind -- docker build ."),
        ] {
            let words = |line: &str| {
                Vec::from_iter(format!("rkubectl {line}").split(' ').map(OsString::from))
            };
            assert_eq!(expand(&words(typed)), words(expected));
        }
    }
}
