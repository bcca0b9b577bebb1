//! Resolves the clashes between rkubectl's global flags and those of Docker and Docker Compose.

use clap::{Arg, Command};

/// Lets the subcommands of `compose` and `docker` use spellings of global flags as Docker does, as in `down -v`, `logs -n`
/// and `exec --user`. There, the global flag keeps its other spelling, and it still works before the subcommand.
/// Below `docker`, `-n` is the only short flag that can be a global one.
pub fn shadow_global_flags(root: Command) -> Command {
    let globals: Vec<Arg> =
        root.get_arguments().filter(|arg| arg.is_global_set()).cloned().collect();
    root.mut_subcommands(|command| match command.get_name() {
        "compose" => shadow_below(command, &globals),
        "docker" => {
            let is_kept = |global: &Arg| global.get_short().is_none_or(|short| short == 'n');
            let (kept, renamed): (Vec<Arg>, Vec<Arg>) = globals.iter().cloned().partition(is_kept);
            shadow_below(command.args(renamed.into_iter().map(|global| global.short(None))), &kept)
        }
        _ => command,
    })
}

fn shadow_below(command: Command, globals: &[Arg]) -> Command {
    command.mut_subcommands(|verb| shadow_below(globals.iter().fold(verb, shadow), globals))
}

/// clap does not propagate a global flag to a command that has an argument with the same ID.
fn shadow(verb: Command, global: &Arg) -> Command {
    let has_short = |arg: &Arg| arg.get_short().is_some() && arg.get_short() == global.get_short();
    if verb.get_arguments().any(has_short) {
        verb.arg(global.clone().short(None))
    } else if verb.get_arguments().any(|arg| arg.get_long() == global.get_long()) {
        verb.arg(global.clone().long(format!("kubeconfig-{}", global.get_id())))
    } else {
        verb
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{ComposeArgs, DownArgs, RmArgs, Verb};
    use clap::{CommandFactory, FromArgMatches};
    use rkube_cli::flags::GlobalFlags;
    use std::assert_matches;

    #[derive(clap::Parser)]
    struct Cli {
        #[command(flatten)]
        global: GlobalFlags,
        #[command(subcommand)]
        verb: OnlyVerb,
    }

    #[derive(clap::Subcommand)]
    enum OnlyVerb {
        Compose(ComposeArgs),
    }

    fn parse(line: &str) -> (GlobalFlags, ComposeArgs) {
        let words = ["rkubectl"].into_iter().chain(line.split(' '));
        let matches = shadow_global_flags(Cli::command()).try_get_matches_from(words).unwrap();
        let Cli { global, verb: OnlyVerb::Compose(args) } =
            Cli::from_arg_matches(&matches).unwrap();
        (global, args)
    }

    #[test]
    fn docker_flags_shadow_global_flags_only_after_the_subcommand() {
        let (global, args) = parse("-v 6 compose down -v -n shop");
        assert_matches!(args.verb, Verb::Down(DownArgs { volumes: true, .. }));
        assert_eq!((global.verbosity, global.namespace.as_deref()), (6, Some("shop")));

        let (global, args) = parse("compose -n shop -f a.yaml logs -f -n 5");
        let Verb::Logs(logs) = args.verb else { panic!() };
        assert_eq!((logs.log.follow, logs.log.tail.as_str()), (true, "5"));
        assert_eq!(
            (args.project.file, global.namespace),
            (vec!["a.yaml".into()], Some("shop".into()))
        );

        let (global, args) = parse("compose rm -fsv");
        assert_matches!(args.verb, Verb::Rm(RmArgs { force: true, stop: true, volumes: true, .. }));
        assert_eq!(global.server, None);
    }

    #[test]
    fn kubeconfig_user_and_container_user_stay_separate() {
        for (line, expected) in [
            ("--user admin compose exec web id", (Some("admin"), None)),
            ("compose exec --user root web id", (None, Some("root"))),
            ("--user admin compose exec -u root web id", (Some("admin"), Some("root"))),
        ] {
            let (global, args) = parse(line);
            let Verb::Exec(exec) = args.verb else { panic!() };
            assert_eq!((global.user.as_deref(), exec.process.container_user.as_deref()), expected);
        }
    }

    #[test]
    fn flags_after_the_service_belong_to_the_command() {
        for line in ["compose run --rm -it web -e x --help", "compose run --rm web -- -e x --help"]
        {
            let Verb::Run(run) = parse(line).1.verb else { panic!() };
            assert_eq!(run.process.service(), "web");
            assert_eq!(run.process.command(), ["-e", "x", "--help"]);
            assert!(run.rm && run.process.env.is_empty());
        }
    }
}
