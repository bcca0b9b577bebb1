//! The pages, commands and flags that the programs name in messages, help texts and doc comments exist in the manual.

use crate::links::has_heading;
use crate::{product_sources, root};
use proc_macro2::{TokenStream, TokenTree};
use std::collections::BTreeMap;

const PROGRAMS: [&str; 2] = ["rkube", "rkubectl"];

/// The flags that every command has, and that the reference omits.
const BUILTIN_FLAGS: [&str; 3] = ["-h", "--help", "--version"];

/// The words after which a line no longer has arguments of its first command.
const TERMINATORS: [&str; 5] = ["--", "|", "||", "&&", "#"];

/// Commands that are documented in the section of another command.
const SYNONYMS: [(&str, &str); 5] = [
    ("rkube install agent", "rkube agent"),
    ("rkube install server", "rkube server"),
    ("rkubectl docker build", "rkubectl build"),
    ("rkubectl docker compose", "rkubectl compose"),
    ("rkubectl top pods", "rkubectl top pod"),
];

/// Hidden commands, which only the programs run and only comments name.
const INTERNAL_COMMANDS: [&str; 3] = ["rkube machine-facts", "rkube node-init", "rkube remove-dir"];

/// The section of the reference for each command, such as `rkube token create`.
struct Reference(BTreeMap<String, String>);

impl Reference {
    fn read() -> Self {
        let mut sections = BTreeMap::new();
        for program in PROGRAMS {
            let path = root().join(format!("docs/reference/{program}.md"));
            let page = std::fs::read_to_string(path).expect("a page of the reference");
            for section in page.replace("\n### ", "\n## ").split("\n## ").skip(1) {
                let (command, text) = section.split_once('\n').expect("a heading");
                sections.insert(command.to_owned(), text.to_owned());
            }
        }
        Reference(sections)
    }

    fn requires_subcommand(&self, command: &str) -> bool {
        // The role of `install` selects its flags, as a subcommand does.
        command == "rkube install" || self.0[command].contains(" <COMMAND>\n```")
    }

    /// The row of a flag, such as `-n, --namespace NAME`, in the section of a command or of one of its parents.
    fn syntax(&self, command: &str, flag: &str) -> Option<&str> {
        let section = &self.0[command];
        let mut rows =
            section.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
        let own = rows.find(|row| row.split([',', ' ', '[']).any(|name| name == flag));
        let links = section.split("the same flags as for [`").skip(1);
        let linked = links.filter_map(|rest| rest.split('`').next());
        let parent = command.rsplit_once(' ').map(|(parent, _)| parent);
        own.or_else(|| linked.chain(parent).find_map(|other| self.syntax(other, flag)))
    }

    /// The first command or flag of a line that the reference lacks. The check ends at a placeholder for a command.
    fn unknown_word<'a>(&self, line: &'a str) -> Option<&'a str> {
        let mut words = line.split_whitespace().take_while(|word| !TERMINATORS.contains(word));
        let mut command = words.next()?.to_owned();
        while let Some(word) = words.next() {
            // A placeholder can supply further flags, as in `--yes{namespace}`.
            let name = word.split(['=', '{']).next()?;
            let subcommand = format!("{command} {name}");
            if name.starts_with('-') {
                // Of `-it` or `-oyaml`, only the first letter is certain to be a flag.
                let flag =
                    if name.starts_with("--") { name } else { name.get(..2).unwrap_or(name) };
                if BUILTIN_FLAGS.contains(&flag) || flag.ends_with('-') {
                    continue;
                }
                let Some(syntax) = self.syntax(&command, flag) else { return Some(word) };
                let takes_value = syntax.rsplit(", ").next()?.contains(' ');
                if takes_value && word == flag {
                    words.next();
                }
            } else if let Some((_, documented)) =
                SYNONYMS.iter().find(|(synonym, _)| *synonym == subcommand)
            {
                command = (*documented).to_owned();
            } else if self.0.contains_key(&subcommand) {
                command = subcommand;
            } else if self.requires_subcommand(&command) {
                return name.starts_with(|c: char| c.is_ascii_lowercase()).then_some(word);
            }
        }
        None
    }

    /// The command lines of a text: those in backticks, and its lines that begin with a command.
    fn command_lines<'a>(&self, text: &'a str) -> Vec<&'a str> {
        let without_sudo = |line: &'a str| line.trim().trim_start_matches("sudo ");
        let names_program =
            |line: &&str| line.split(' ').next().is_some_and(|w| PROGRAMS.contains(&w));
        let quoted = text.split('`').skip(1).step_by(2).map(without_sudo).filter(names_program);
        let names_command = |line: &&str| {
            let start = Vec::from_iter(line.split(' ').take(2));
            start.len() == 2 && self.0.contains_key(&start.join(" "))
        };
        let clauses = text.lines().filter_map(|line| line.split([',', ';', ':', '`']).next());
        quoted.chain(clauses.map(without_sudo).filter(names_command)).collect()
    }
}

/// The content of a string literal.
fn string(token: &TokenTree) -> Option<String> {
    let TokenTree::Literal(literal) = token else { return None };
    let source = literal.to_string();
    let (_, text) = source.split_once('"')?;
    let (text, _) = text.rsplit_once('"')?;
    let joined = String::from_iter(text.split("\\\n").map(str::trim_start));
    Some(joined.replace("\\n", "\n"))
}

/// Collects the text of each string literal and doc comment.
fn collect_strings(tokens: TokenStream, texts: &mut Vec<String>) {
    for token in tokens {
        texts.extend(string(&token));
        if let TokenTree::Group(group) = token {
            collect_strings(group.stream(), texts);
        }
    }
}

/// Collects the command line of each call of `rkube_why::remedy::command` or `Remedy::run`, which prepend `rkubectl`.
fn collect_templates(tokens: TokenStream, texts: &mut Vec<String>) {
    let is_comma =
        |token: &TokenTree| matches!(token, TokenTree::Punct(mark) if mark.as_char() == ',');
    let tokens = Vec::from_iter(tokens);
    for (index, token) in tokens.iter().enumerate() {
        let TokenTree::Group(group) = token else { continue };
        collect_templates(group.stream(), texts);
        let takes_template = matches!(&tokens[..index], [.., TokenTree::Ident(name)] if name == "command" || name == "run");
        if !takes_template {
            continue;
        }
        let arguments = Vec::from_iter(group.stream());
        if let [_namespace, [template], _values, ..] = Vec::from_iter(arguments.split(is_comma))[..]
        {
            texts.extend(string(template).map(|template| format!("`rkubectl {template}`")));
        }
    }
}

/// Each text of the programs, with its file.
fn texts() -> Vec<(String, String)> {
    let mut all = Vec::new();
    for (path, code) in product_sources() {
        let mut texts = Vec::new();
        // Splitting a file into tokens takes most of the test's time.
        if ["rkube ", "rkubectl ", ".md"].iter().any(|word| code.contains(word)) {
            collect_strings(code.parse().expect("Rust"), &mut texts);
        }
        if path.starts_with("why") || code.contains("rkube_why") {
            collect_templates(code.parse().expect("Rust"), &mut texts);
        }
        all.extend(texts.into_iter().map(|text| (path.display().to_string(), text)));
    }
    all
}

/// The pages that a text names, relative to `docs`: as `docs/PAGE`, or as the whole text, which `manual::page` takes.
fn pages(text: &str) -> Vec<&str> {
    let is_part = |c: char| c.is_alphanumeric() || "/.#-_".contains(c);
    let words = text.split(|c| !is_part(c)).map(|word| word.trim_end_matches('.'));
    let paths = words.filter(|word| word.starts_with("docs/") || *word == text);
    let pages = paths.filter(|path| path.ends_with(".md") || path.contains(".md#"));
    pages.map(|path| path.trim_start_matches("docs/")).collect()
}

fn page_exists(link: &str) -> bool {
    let (page, fragment) = link.split_once('#').unwrap_or((link, ""));
    let document = std::fs::read_to_string(root().join("docs").join(page));
    document.is_ok_and(|document| fragment.is_empty() || has_heading(&document, fragment))
}

#[test]
fn messages_name_only_what_the_manual_has() {
    let reference = Reference::read();
    let mut checked_pages = 0;
    let mut checked_lines = 0;
    let mut found = Vec::new();
    // The generator of the reference names its pages relative to their own directory.
    for (file, text) in texts().iter().filter(|(file, _)| !file.starts_with("src/reference/")) {
        for page in pages(text) {
            checked_pages += 1;
            if !page_exists(page) {
                found.push(format!("{file}: the manual lacks {page}"));
            }
        }
        for line in reference.command_lines(text) {
            checked_lines += 1;
            if !INTERNAL_COMMANDS.contains(&line)
                && let Some(word) = reference.unknown_word(line)
            {
                found.push(format!("{file}: the reference lacks {word} in `{line}`"));
            }
        }
    }
    assert!(checked_pages > 5, "found only {checked_pages} pages");
    assert!(checked_lines > 500, "found only {checked_lines} command lines");
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn unknown_commands_and_flags_are_found() {
    let reference = Reference::read();
    for (text, unknown) in [
        ("run `rkubectl -n {namespace} volume move {claim} --to=b`", None),
        ("rkubectl exec -it web -- ls --all", None),
        ("run `rkubectl volume {verb} --to b`", None),
        ("run `rkubectl volume relocate data`", Some("relocate")),
        ("run `sudo rkube token create --to b`", Some("--to")),
        ("rkubectl volume move data --node b", Some("--node")),
    ] {
        let [line] = reference.command_lines(text)[..] else { panic!("{text} has one command") };
        assert_eq!(reference.unknown_word(line), unknown, "{text}");
    }
}

#[test]
fn unknown_pages_and_headings_are_found() {
    assert_eq!(pages("install.md"), ["install.md"]);
    assert_eq!(
        pages("see docs/https.md#options. Not https://k8s.io/docs/a.md"),
        ["https.md#options"]
    );
    assert!(page_exists("https.md#options"));
    assert!(!page_exists("https.md#absent"));
    assert!(!page_exists("absent.md"));
}

#[test]
fn template_of_a_remedy_is_a_command_line() {
    let mut texts = Vec::new();
    collect_templates(
        r#"remedy.run(namespace(pod), "logs {}", &[pod])"#.parse().unwrap(),
        &mut texts,
    );
    assert_eq!(texts, ["`rkubectl logs {}`"]);
}
