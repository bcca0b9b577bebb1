//! Parses a Dockerfile into stages of instructions. Variables and flags are not interpreted yet.

use parse_dockerfile as parser;
use parse_dockerfile::{HealthcheckArguments, JsonOrStringArray, UnescapedString};
use rkube_api::text::{self, NotText};

use crate::Error;
use crate::limits::MAX_INSTRUCTIONS;
use crate::lines::{self, Line};

/// The size limit of a Dockerfile or an ignore file.
pub const MAX_DOCKERFILE_BYTES: usize = 1 << 20;

/// A Dockerfile whose syntax is valid.
#[derive(Debug)]
pub struct Dockerfile {
    pub(crate) name: String,
    text: String,
    pub(crate) escape: char,
    /// The `ARG` instructions before the first stage.
    pub(crate) preamble: Vec<Instruction>,
    /// Never empty.
    pub(crate) stages: Vec<Definition>,
}

/// A stage as it is written.
#[derive(Debug)]
pub(crate) struct Definition {
    pub from: Line,
    pub base: String,
    /// In lower case.
    pub name: Option<String>,
    pub instructions: Vec<Instruction>,
}

#[derive(Debug)]
pub(crate) struct Instruction {
    pub line: Line,
    pub kind: Kind,
}

#[derive(Debug)]
pub(crate) enum Kind {
    Arg(Vec<(String, Option<String>)>),
    Cmd(Command),
    /// `COPY` or `ADD`.
    Copy {
        sources: Vec<String>,
        destination: String,
    },
    Entrypoint(Command),
    Env(Vec<(String, String)>),
    Expose(Vec<String>),
    /// `None` for `HEALTHCHECK NONE`.
    Healthcheck(Option<Command>),
    Label(Vec<(String, String)>),
    Maintainer,
    /// The instruction as an image stores it, with its here-documents.
    Onbuild(String),
    Run(Command),
    Shell(Vec<String>),
    StopSignal,
    User,
    Volume(Vec<String>),
    Workdir,
}

#[derive(Debug)]
pub(crate) enum Command {
    Exec(Vec<String>),
    Shell(String),
}

enum Parsed {
    From { base: String, name: Option<String> },
    Other(Kind),
}

/// Decodes a file. The text has no [`crate::expand::UNKNOWN`], which is the null character.
pub(crate) fn decode(name: &str, bytes: Vec<u8>) -> Result<String, Error> {
    if bytes.len() > MAX_DOCKERFILE_BYTES {
        return Err(Error::in_file(name, format!("the file exceeds {MAX_DOCKERFILE_BYTES} bytes")));
    }
    text::decode(&bytes).map_err(|e| Error::at(name, e.line, NotText::CAUSE))
}

impl Dockerfile {
    /// Parses every stage. `name` appears in errors.
    pub fn parse(name: &str, bytes: Vec<u8>) -> Result<Self, Error> {
        let text = decode(name, bytes)?;
        let escape = directives(name, &text)?;
        let mut preamble = Vec::new();
        let mut stages = Vec::<Definition>::new();
        let lines = lines::split(name, &text, escape)?;
        if let Some(excess) = lines.get(MAX_INSTRUCTIONS) {
            let message = format!("the file has more than {MAX_INSTRUCTIONS} instructions");
            return Err(Error::at(name, excess.number, message));
        }
        for line in lines {
            let number = line.number;
            let error = |message: String| Error::at(name, number, message);
            match (parse_line(&line, escape).map_err(error)?, stages.last_mut()) {
                (Parsed::From { base, name }, _) => {
                    name.iter().try_for_each(|name| check_stage_name(name)).map_err(error)?;
                    stages.push(Definition { from: line, base, name, instructions: Vec::new() });
                }
                (Parsed::Other(kind), Some(stage)) => {
                    stage.instructions.push(Instruction { line, kind })
                }
                (Parsed::Other(kind @ Kind::Arg(_)), None) => {
                    preamble.push(Instruction { line, kind })
                }
                (Parsed::Other(_), None) => {
                    return Err(error(format!("{} must follow a FROM instruction", line.keyword)));
                }
            }
        }
        if stages.is_empty() {
            return Err(Error::in_file(name, "the file has no FROM instruction"));
        }
        Ok(Dockerfile { name: name.into(), text, escape, preamble, stages })
    }

    /// The name of the file in errors.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The decoded file.
    pub fn text(&self) -> &str {
        &self.text
    }
}

/// Checks the parser directives and returns the escape character.
fn directives(file: &str, text: &str) -> Result<char, Error> {
    let skipped = usize::from(text.starts_with("#!"));
    let comments =
        text.lines().skip(skipped).map(str::trim).take_while(|line| line.starts_with('#'));
    let header = String::from_iter(comments.flat_map(|line| [line, "\n"])) + "\nFROM scratch";
    let parsed = parser::parse(&header);
    let parsed = parsed.map_err(|e| Error::at(file, e.line() + skipped, format!("{e:#}")))?;
    if let Some(syntax) = &parsed.parser_directives.syntax
        && !is_standard_front_end(syntax.value.value)
    {
        let line = header[..syntax.span().start].matches('\n').count() + 1 + skipped;
        let image = syntax.value.value;
        let message = format!("the front end {image:?} is not supported, only docker/dockerfile");
        return Err(Error::at(file, line, message));
    }
    Ok(parsed.parser_directives.escape.as_ref().map_or('\\', |escape| escape.value.value))
}

/// Whether the image is Docker's front end, in any version and from any registry.
fn is_standard_front_end(image: &str) -> bool {
    let mut components = image.rsplit('/');
    let name = components.next().and_then(|last| last.split([':', '@']).next());
    matches!(name, Some("dockerfile" | "dockerfile-upstream"))
        && components.next() == Some("docker")
}

fn check_stage_name(name: &str) -> Result<(), String> {
    let is_valid = name.starts_with(|first: char| first.is_ascii_lowercase())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    if !is_valid {
        return Err(format!(
            "invalid stage name {name:?}: expected a letter, then letters, digits, \"-\", \"_\" or \".\""
        ));
    }
    Ok(())
}

/// Parses the instruction of an `ONBUILD`, which runs after the `FROM` on line `number`.
pub(crate) fn trigger(text: &str, number: usize, escape: char) -> Result<Instruction, String> {
    let lines = lines::split("", text, escape).map_err(|error| error.message)?;
    let Ok([mut line]) = <[Line; 1]>::try_from(lines) else {
        return Err("ONBUILD requires one instruction".into());
    };
    let forbidden = format!("{} cannot follow ONBUILD", line.keyword);
    if matches!(line.keyword.as_str(), "ONBUILD" | "MAINTAINER") {
        return Err(forbidden);
    }
    let Parsed::Other(kind) = parse_line(&line, escape)? else { return Err(forbidden) };
    line.number = number;
    line.text = format!("ONBUILD {}", line.text);
    Ok(Instruction { line, kind })
}

fn parse_line(line: &Line, escape: char) -> Result<Parsed, String> {
    let arguments = line.arguments.as_str();
    let is_empty_list = serde_json::from_str::<[String; 0]>(arguments).is_ok();
    // These forms are ones that the parser rejects or reads differently from Docker.
    let kind = match line.keyword.as_str() {
        "ONBUILD" => {
            let bodies = line.heredocs.iter().map(|doc| format!("\n{}{}", doc.body, doc.name));
            let text = arguments.to_owned() + &String::from_iter(bodies);
            trigger(&text, line.number, escape)?;
            Kind::Onbuild(text)
        }
        "ENTRYPOINT" if is_empty_list => Kind::Entrypoint(Command::Exec(Vec::new())),
        "RUN" if line.may_have_heredocs() => Kind::Run(Command::Shell(arguments.into())),
        "COPY" | "ADD" if line.may_have_heredocs() => {
            let mut sources =
                Vec::from_iter(lines::shell_words(arguments).into_iter().map(String::from));
            match sources.pop() {
                Some(destination) if !sources.is_empty() && !destination.contains("<<") => {
                    Kind::Copy { sources, destination }
                }
                _ => return Err(format!("{} requires a destination", line.keyword)),
            }
        }
        _ => return parse_ordinary(line, escape),
    };
    Ok(Parsed::Other(kind))
}

fn parse_ordinary(line: &Line, escape: char) -> Result<Parsed, String> {
    use parser::Instruction as I;
    let keyword = line.keyword.as_str();
    let arguments = line.arguments.as_str();
    let text = format!("# escape={escape}\nFROM scratch\n{keyword} {arguments}");
    let parsed = parser::parse(&text).map_err(|e| format!("{e:#}"))?;
    let strings =
        |all: &[UnescapedString]| Vec::from_iter(all.iter().map(|one| one.value.to_string()));
    let command = |command: &parser::Command| match command {
        parser::Command::Exec(list) => Command::Exec(strings(&list.value)),
        parser::Command::Shell(text) => Command::Shell(text.value.into()),
        _ => Command::Shell(arguments.into()),
    };
    let copy = |sources: &[parser::Source], destination: &UnescapedString| {
        let paths = sources.iter().filter_map(|source| match source {
            parser::Source::Path(path) => Some(path.value.to_string()),
            _ => None,
        });
        Kind::Copy { sources: paths.collect(), destination: destination.value.to_string() }
    };
    let kind = match &parsed.instructions[1..] {
        [I::From(from)] => {
            let name = from.as_.as_ref().map(|(_, name)| name.value.to_lowercase());
            return Ok(Parsed::From { base: from.image.value.to_string(), name });
        }
        [I::Add(add)] => copy(&add.src, &add.dest),
        [I::Arg(_)] => Kind::Arg(declarations(arguments, escape)?),
        [I::Cmd(cmd)] => Kind::Cmd(command(&cmd.arguments)),
        [I::Copy(instruction)] => copy(&instruction.src, &instruction.dest),
        [I::Entrypoint(entrypoint)] => Kind::Entrypoint(command(&entrypoint.arguments)),
        [I::Env(_)] => Kind::Env(assignments(keyword, arguments, escape)?),
        [I::Expose(expose)] => Kind::Expose(strings(&expose.arguments)),
        [I::Healthcheck(check)] => Kind::Healthcheck(match &check.arguments {
            HealthcheckArguments::Cmd { arguments, .. } => Some(command(arguments)),
            _ => None,
        }),
        [I::Label(_)] => Kind::Label(assignments(keyword, arguments, escape)?),
        [I::Maintainer(_)] => Kind::Maintainer,
        [I::Run(run)] => Kind::Run(command(&run.arguments)),
        [I::Shell(shell)] => Kind::Shell(strings(&shell.arguments)),
        [I::Stopsignal(_)] => Kind::StopSignal,
        [I::User(_)] => Kind::User,
        [I::Volume(volume)] => Kind::Volume(match &volume.arguments {
            JsonOrStringArray::Json(list) => strings(&list.value),
            JsonOrStringArray::String(list) => strings(list),
        }),
        [I::Workdir(_)] => Kind::Workdir,
        _ => return Err(format!("unknown instruction {keyword:?}")),
    };
    Ok(Parsed::Other(kind))
}

/// Parses `NAME[=DEFAULT]...`.
fn declarations(text: &str, escape: char) -> Result<Vec<(String, Option<String>)>, String> {
    let declaration = |word: &str| match word.split_once('=') {
        Some(("", _)) => Err(format!("ARG {word:?} has no name")),
        Some((name, default)) => Ok((name.into(), Some(default.into()))),
        None => Ok((word.into(), None)),
    };
    lines::words(text, escape).into_iter().map(declaration).collect()
}

/// Parses `NAME=VALUE...`, or the older `NAME VALUE`.
fn assignments(keyword: &str, text: &str, escape: char) -> Result<Vec<(String, String)>, String> {
    let words = lines::words(text, escape);
    if let [name, _, ..] = words[..]
        && !name.contains('=')
    {
        return Ok(vec![(name.into(), text[name.len()..].trim_start().into())]);
    }
    let assignment = |word: &str| match word.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.into(), value.into())),
        _ => Err(format!("{keyword} expects NAME=VALUE, not {word:?}")),
    };
    words.into_iter().map(assignment).collect()
}
