//! Tests of whole Dockerfiles.

use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;
use serde_json::json;
use std::assert_matches;

use crate::ignore::Ignore;
use crate::*;

/// The configuration of every image but `triggers` and `foreign`.
fn base() -> Image {
    let config = json!({"Env": ["PATH=/bin", "HOME_DIR=/home/base", "PORT=81"], "Cmd": ["sh"],
        "Entrypoint": ["/init"], "WorkingDir": "/base", "Labels": null, "Volumes": null});
    let image = json!({"os": "linux", "architecture": "amd64", "config": config,
        "history": [{"created_by": "base"}], "rootfs": {"type": "layers"}});
    serde_json::from_value(image).unwrap()
}

fn try_plan(text: &[u8], options: &Options) -> Result<Plan, Error> {
    let dockerfile = Dockerfile::parse("Dockerfile", text.into())?;
    let build = dockerfile.select(options, &Platform::linux("x86_64"))?;
    let images = build.images().iter().map(|ImageUse { name, .. }| {
        let mut image = base();
        match name.reference.as_str() {
            "triggers" => image.config.on_build = vec!["ENV A=1".into(), "COPY f$A /".into()],
            "foreign" => image.architecture = "s390x".into(),
            _ => image.set_platform(&name.platform),
        }
        (name.clone(), image)
    });
    build.plan(&images.collect())
}

fn plan_with(text: &str, options: &Options) -> Plan {
    try_plan(text.as_bytes(), options).unwrap()
}

fn target(text: &str) -> Stage {
    plan_with(text, &Options::default()).stages.pop().unwrap()
}

fn with_args(args: &[(&str, &str)]) -> Options {
    let build_args = args.iter().map(|(name, value)| (name.to_string(), value.to_string()));
    Options { build_args: build_args.collect(), ..Options::default() }
}

fn run(stage: &Stage, index: usize) -> &Run {
    let Operation::Run(run) = &stage.steps[index].operation else { panic!("{stage:?}") };
    run
}

fn copy(stage: &Stage, index: usize) -> &Copy {
    let Operation::Copy(copy) = &stage.steps[index].operation else { panic!("{stage:?}") };
    copy
}

fn pairs(pairs: &[(String, String)]) -> Vec<String> {
    pairs.iter().map(|(name, value)| format!("{name}={value}")).collect()
}

fn path(path: &str, wildcard: bool, pivot: usize, unpack: bool) -> CopySource {
    CopySource::Path { path: path.into(), wildcard, pivot, unpack }
}

const CONFIGURATION: &str = r#"FROM base
MAINTAINER A <a@example.com>
ENV A=1 B="two words" C=$A PATH=/app:$PATH
ENV OLD  form  "$A"
LABEL "a.b"="c d" version=$A
EXPOSE $PORT 53/UDP 7000-7001
VOLUME ["/data"]
VOLUME /x /y
USER app:$A
WORKDIR sub/../dir
STOPSIGNAL SIGRTMIN+3
HEALTHCHECK --interval=1m30s --retries=2 CMD wget localhost || exit 1
SHELL ["/bin/bash", "-ec"]
ENTRYPOINT exec app $A
"#;

#[test]
fn instructions_produce_dockers_configuration() {
    let stage = target(CONFIGURATION);
    let expected = json!({
        "User": "app:1",
        "ExposedPorts": {"53/udp": {}, "7000/tcp": {}, "7001/tcp": {}, "81/tcp": {}},
        "Env": ["PATH=/app:/bin", "HOME_DIR=/home/base", "PORT=81", "A=1", "B=two words", "C=", "OLD=form  1"],
        "Entrypoint": ["/bin/bash", "-ec", "exec app $A"],
        "Volumes": {"/data": {}, "/x": {}, "/y": {}},
        "WorkingDir": "/base/dir",
        "Labels": {"a.b": "c d", "version": "1"},
        "StopSignal": "SIGRTMIN+3",
        "Healthcheck": {"Test": ["CMD-SHELL", "wget localhost || exit 1"], "Interval": 90_000_000_000_i64, "Retries": 2},
        "Shell": ["/bin/bash", "-ec"],
    });
    assert_eq!(json!(stage.image.config), expected);
    assert_eq!(stage.image.author, "A <a@example.com>");
    let mkdir = Operation::Mkdir(Mkdir { path: "/base/dir".into(), user: "app:1".into() });
    assert_eq!(
        stage.steps,
        [Step { line: 10, text: "WORKDIR sub/../dir".into(), operation: mkdir }]
    );
    let layers = stage.image.history.iter().filter(|entry| !entry.empty_layer);
    assert_eq!((stage.image.history.len(), layers.count()), (14, 2));
}

#[test]
fn entrypoint_resets_only_an_inherited_cmd() {
    let commands = |text: &str| {
        let config = target(text).image.config;
        (config.entrypoint.join(" "), config.cmd.join(" "))
    };
    assert_eq!(commands("FROM base\nENTRYPOINT [ ]"), (String::new(), String::new()));
    assert_eq!(commands("FROM base\nCMD [\"c\"]\nENTRYPOINT [\"e\"]"), ("e".into(), "c".into()));
    assert_eq!(
        commands("FROM base AS a\nCMD c\nFROM a\nENTRYPOINT [\"e\"]"),
        ("e".into(), String::new())
    );
    assert_eq!(
        commands("FROM base\nCMD [not json]"),
        ("/init".into(), "/bin/sh -c [not json]".into())
    );
}

#[test]
fn arguments_are_scoped_to_their_stage_and_its_children() {
    let text = "ARG TAG=1 HIDDEN=h\nARG IMAGE=base:$TAG\nFROM $IMAGE AS a\nARG TAG GIVEN=default UNSET TARGETARCH\n\
        ARG DERIVED=$GIVEN-$HIDDEN\nFROM a AS b\nENV GIVEN=env\nRUN x\nFROM scratch\nCOPY --from=b a b\nRUN y";
    let args = [("TAG", "2"), ("GIVEN", "$given"), ("http_proxy", "p"), ("TYPO", "")];
    let plan = plan_with(text, &with_args(&args));
    assert_eq!(plan.stages[0].text, "FROM base:2");
    let inherited = run(&plan.stages[1], 0);
    assert_eq!(
        pairs(&inherited.env)[3..],
        ["TAG=2", "GIVEN=env", "TARGETARCH=amd64", "DERIVED=$given-"]
    );
    assert_eq!(pairs(&inherited.proxy_env), ["HTTP_PROXY=p", "http_proxy=p"]);
    assert!(!json!(inherited).to_string().contains("proxy"));
    assert_eq!(plan.stages[1].image.config.env[3..], ["GIVEN=env"]);
    assert_matches!(&pairs(&run(&plan.stages[2], 1).env)[..], [only] if only.starts_with("PATH=/usr/"));
    assert_eq!(plan.warnings, ["Dockerfile: no ARG declares the build argument \"TYPO\""]);
}

#[test]
fn only_needed_stages_are_checked_and_planned() {
    let text = "FROM one AS Tools\nFROM two AS editor\nONBUILD RUN <<EOF\nx\nEOF\nRUN --mount=type=ssh --new x\n\
        FROM --platform=$BUILDPLATFORM three AS app\nCOPY --from=0 a b\nCOPY --from=TOOLS a b\n\
        RUN --mount=from=four:1,target=/m x\nFROM editor";
    let platform = Some("linux/aarch64".parse().unwrap());
    let options = Options { target: Some("app".into()), platform, ..Options::default() };
    let dockerfile = Dockerfile::parse("Dockerfile", text.into()).unwrap();
    let build = dockerfile.select(&options, &Platform::linux("amd64")).unwrap();
    let images = build.images().iter();
    let images =
        images.map(|used| format!("{} {} {}", used.line, used.name.reference, used.name.platform));
    assert_eq!(
        Vec::from_iter(images),
        ["1 one linux/arm64", "7 three linux/amd64", "10 four:1 linux/arm64"]
    );
    let plan = plan_with(text, &options);
    assert_eq!(Vec::from_iter(plan.stages.iter().map(|stage| &stage.name)), ["tools", "app"]);
    assert_eq!(copy(&plan.stages[1], 1).from, Root::Stage(0));
    assert_eq!(plan.stages[1].image.architecture, "arm64");
}

#[test]
fn named_contexts_replace_stages_and_images() {
    let contexts = [
        ("docker.io/library/node:latest".into(), NamedContext::Image("other:2".into())),
        ("assets".into(), NamedContext::Directory),
    ];
    let options = Options { contexts: contexts.into(), ..Options::default() };
    let plan = plan_with("FROM base AS assets\nRUN x\nFROM node\nCOPY --from=assets a b", &options);
    assert_eq!((&plan.stages[0].base, plan.stages[0].steps.len()), (&Root::Scratch, 1));
    assert_eq!(copy(&plan.stages[0], 0).from, Root::Context(Some("assets".into())));
    assert_matches!(&plan.stages[1].base, Root::Image(name) if name.reference == "other:2");
}

#[test]
fn continuations_comments_and_windows_files_are_read_as_by_docker() {
    let text = "# syntax=docker/dockerfile:1.7\r\n# escape=`\r\nfrom base\r\nrun a `  \r\n  # note\r\n\r\n  b\\c # d\r\n\
        RUN <<EOF\r\nx\r\nEOF\r\n";
    let utf16 = Vec::from_iter(format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes));
    for bytes in [text.as_bytes(), &utf16] {
        let stage = &try_plan(bytes, &Options::default()).unwrap().stages[0];
        assert_eq!(run(stage, 0).argv, ["/bin/sh", "-c", "a   b\\c # d"]);
        assert_eq!((stage.steps[0].line, stage.steps[0].text.as_str()), (4, "RUN a b\\c # d"));
        assert_eq!(run(stage, 1).argv[2], "x\n");
    }
}

const HEREDOCS: &str = "FROM base
RUN <<-EOF
\t# kept
\techo $PORT \\
\tEOF
RUN cat <<A >a && cat << 'B'
FROM inside
A
$b
B
RUN <<EOF
#!/usr/bin/env python3
EOF
RUN echo $((1 << 2)) '<<NO' <<<word
COPY <<one <<\"two\" file /etc/
'$PORT'
one
$PORT
two
";

#[test]
fn here_documents_are_found_anywhere_in_a_command() {
    let stage = target(HEREDOCS);
    assert_eq!(run(&stage, 0).argv[2], "# kept\necho $PORT \\\n");
    assert_eq!(run(&stage, 1).argv[2], "cat <<A >a && cat << 'B'\nFROM inside\nA\n$b\nB");
    assert_eq!(run(&stage, 2).argv[2], "/dev/pipes/EOF");
    let contents = "#!/usr/bin/env python3\n".into();
    assert_eq!(
        run(&stage, 2).mounts,
        [Mount::Script { target: "/dev/pipes/EOF".into(), contents }]
    );
    assert_eq!(run(&stage, 3).argv[2], "echo $((1 << 2)) '<<NO' <<<word");
    let inline =
        |name: &str, text: &str| CopySource::Inline { name: name.into(), contents: text.into() };
    let sources =
        [inline("one", "'81'\n"), inline("two", "$PORT\n"), path("/file", false, 0, false)];
    assert_eq!((stage.steps[4].line, &copy(&stage, 4).sources[..]), (15, &sources[..]));
}

const COPIES: &str = r#"FROM base
COPY --chown=$PORT:b --chmod=640 --link --exclude="a b" ../x *.json .
COPY ["a b", "$HOME_DIR/../../../c"]
COPY --parents a/b/./c/**/*.rs /out/
ADD a.tar https://example.com/d/a%20b.tgz?x=/y /
"#;

#[test]
fn copies_have_clean_absolute_paths() {
    let stage = target(COPIES);
    let expected = Copy {
        from: Root::Context(None),
        sources: vec![path("/x", false, 0, false), path("/*.json", true, 0, false)],
        destination: "/base/".into(),
        chown: Some("81:b".into()),
        chmod: Some("640".parse().unwrap()),
        link: true,
        parents: false,
        exclude: vec!["a b".into()],
    };
    assert_eq!(copy(&stage, 0), &expected);
    assert_eq!(copy(&stage, 1).sources, [path("/a b", false, 0, false)]);
    assert_eq!(copy(&stage, 1).destination, "/c");
    assert_eq!(copy(&stage, 2).sources, [path("/a/b/c/**/*.rs", true, 2, false)]);
    let url = "https://example.com/d/a%20b.tgz?x=/y".into();
    let url = CopySource::Url { url, name: "a b.tgz".into(), checksum: None, unpack: false };
    assert_eq!(copy(&stage, 3).sources, [path("/a.tar", false, 0, true), url]);
}

const MOUNTS: &str = "FROM base
RUN --network=none --mount=rw --mount=type=cache,dst=$HOME_DIR/.npm,sharing=locked,uid=7 \\
  --mount=type=secret,id=token --mount=type=secret,id=token,env=TOKEN --mount=type=secret,id=absent \\
  --mount=type=tmpfs,target=/t,size=1.5k [\"make\", \"$x\"]
";

#[test]
fn mounts_get_dockers_defaults() {
    let plan =
        plan_with(MOUNTS, &Options { secrets: ["token".into()].into(), ..Options::default() });
    let run = run(&plan.stages[0], 0);
    assert_eq!((run.argv.join(" ").as_str(), run.network), ("make $x", Network::None));
    let expected = json!([
        {"Bind": {"target": "/base", "source": "/", "read_only": false}},
        {"Cache": {"target": "/home/base/.npm", "id": "/home/base/.npm", "sharing": "Locked",
            "read_only": false, "source": "/", "mode": 0o755, "uid": 7, "gid": 0}},
        {"Secret": {"id": "token", "target": "/run/secrets/token", "env": null, "mode": 0o400, "uid": 0, "gid": 0}},
        {"Secret": {"id": "token", "target": null, "env": "TOKEN", "mode": 0o400, "uid": 0, "gid": 0}},
        {"Tmpfs": {"target": "/t", "size": 1536}},
    ]);
    assert_eq!(json!(run.mounts), expected);
}

#[test]
fn context_filter_is_exact_unless_a_source_depends_on_an_image() {
    let filter = |text: &str| {
        let dockerfile = Dockerfile::parse("Dockerfile", text.into()).unwrap();
        dockerfile
            .select(&Options::default(), &Platform::linux("amd64"))
            .unwrap()
            .context_filter(None)
    };
    let exact = filter(
        "FROM base\nCOPY unused /\nFROM base\nARG D=src\nCOPY $D/*.c lib $HOME_DIR\n\
        RUN --mount=source=go.mod,target=m x\nCOPY --from=other etc /",
    );
    for path in ["src/a.c", "lib", "lib/a/b", "go.mod"] {
        assert!(exact.includes(path), "{path}");
    }
    for path in ["unused", "src", "src/a.h", "library", "etc"] {
        assert!(!exact.includes(path), "{path}");
    }
    assert!(
        exact.leads_to_source("src") && !exact.leads_to_source("lib/a") && !exact.is_everything()
    );
    for text in [
        "COPY . /",
        "ENV A=${B:-c}\nCOPY $A/../x /",
        "COPY --chmod=$M a /",
        "RUN --mount=target=/m x",
    ] {
        assert!(filter(&format!("FROM base\n{text}")).is_everything(), "{text}");
    }
}

#[test]
fn a_later_stage_takes_the_name_of_an_earlier_one() {
    let text = "FROM a AS x\nFROM b AS x\nFROM x AS X\nFROM scratch\nCOPY --from=x a b";
    let plan = plan_with(text, &Options::default());
    assert_eq!(Vec::from_iter(plan.stages.iter().map(|stage| stage.line)), [2, 3, 4]);
}

#[test]
fn errors_name_the_line_and_the_cause() {
    for (text, line, cause) in [
        ("# escape=\\\n# syntax=example.com/earthly:1\nFROM a", 2, "front end"),
        ("# escape=x\nFROM a", 1, "invalid escape"),
        ("RUN x", 1, "must follow a FROM"),
        ("FROM a\n\nCOPPY a b", 3, "unknown instruction"),
        ("FROM $UNSET", 1, "is empty"),
        ("ARG V\nFROM node:$V", 2, "valid image name"),
        (
            "FROM a AS b\nONBUILD COPY --from=later a b\nFROM b\nFROM a AS later\nCOPY --from=1 a b",
            3,
            "not an earlier stage",
        ),
        ("FROM foreign\nRUN x", 2, "emulation"),
        ("FROM --platform=linux/arm/v7 a\nRUN x", 2, "emulation"),
        ("FROM a\nONBUILD FROM b", 2, "FROM cannot follow ONBUILD"),
        ("FROM a\nONBUILD ONBUILD RUN x", 2, "ONBUILD cannot follow ONBUILD"),
        ("FROM a\nONBUILD", 2, "requires one instruction"),
        ("FROM a\nRUN \\\n --mount=type=ssh x", 2, "ssh mounts"),
        ("FROM a\nRUN --mount=type=cache,target=/a,size=1 x", 2, "no option \"size\""),
        ("FROM scratch\nRUN --mount=type=cache x", 2, "target other than /"),
        ("FROM a\nRUN --mount=type=secret,id=s,required x", 2, "--secret id=s"),
        ("FROM a\nRUN --security=insecure x", 2, "not supported"),
        ("FROM a\nRUN --device=gpu x", 2, "--device is not supported"),
        ("FROM a\nRUN cat <<EOF\nx", 2, "here-document"),
        ("FROM a\nADD https://example.com/r.git#main /r", 2, "Git"),
        ("FROM a\nADD git@example.com:r /r", 2, "Git"),
        ("FROM a\nADD --checksum=md5:0 https://example.com/a /", 2, "invalid --checksum"),
        ("FROM a\nCOPY https://example.com/a /", 2, "use ADD"),
        ("FROM a\nCOPY --chown a b c", 2, "needs a value"),
        ("FROM a\nCOPY --chmod=$PORT a b", 2, "invalid --chmod \"81\""),
        (
            "FROM a\nCOPY --from=later a b\nFROM a AS later\nCOPY --from=0 a b",
            2,
            "not an earlier stage",
        ),
        ("FROM a\nCOPY --from=$X a b", 2, "variables are not supported"),
        ("FROM a\nCOPY a[ b", 2, "invalid pattern"),
        ("FROM a\nCOPY a", 2, "two arguments"),
        ("FROM a\nENV A", 2, "NAME=VALUE"),
        ("FROM a\nEXPOSE 70000", 2, "invalid port"),
        ("FROM a\nSTOPSIGNAL SIGNOPE", 2, "invalid signal"),
        ("FROM a\nHEALTHCHECK --timeout=3 CMD x", 2, "invalid --timeout"),
    ] {
        let error = try_plan(text.as_bytes(), &Options::default()).expect_err(text);
        assert!(error.line == Some(line) && error.message.contains(cause), "{text}: {error}");
    }
}

#[test]
fn long_chain_of_stages_is_rejected_without_overflowing_the_stack() {
    let chain = |count: usize| {
        let stages = (0..count).map(|n| format!("FROM a\nCOPY --from={n} a b\n"));
        try_plan(format!("FROM a\n{}", String::from_iter(stages)).as_bytes(), &Options::default())
    };
    // On a node, the frames of the build's futures are on the same stack.
    let small = std::thread::Builder::new().stack_size(256 << 10);
    let longest = small.spawn(move || chain(99).unwrap().stages.len()).unwrap();
    assert_eq!(longest.join().unwrap(), 100);
    assert!(chain(1000).unwrap_err().message.contains("in a chain"));
}

const FRAGMENTS: &[&str] = &[
    "",
    "\\",
    "\\\n",
    "\n",
    "\r",
    "\t",
    "\u{b}",
    " ",
    "\u{a0}",
    "\"",
    "'",
    "`",
    "$",
    "${",
    "}",
    ":-",
    "#",
    "%",
    "/",
    "<<",
    "<<-",
    "[",
    "]",
    "**",
    ",",
    "=",
    "--",
    "é",
    "..",
    "\\u",
    "FROM ",
    " AS ",
    "# escape=`\n",
];

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2000,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn damaged_input_never_panics(
        text in select(&[CONFIGURATION, HEREDOCS, COPIES, MOUNTS][..]),
        edits in prop::collection::vec((any::<Index>(), 0..4_usize, select(FRAGMENTS)), 1..5),
    ) {
        let mut bytes = Vec::from(text);
        for (position, removed, inserted) in edits {
            let start = position.index(bytes.len());
            bytes.splice(start..bytes.len().min(start + removed), inserted.bytes());
        }
        if let Err(error) = try_plan(&bytes, &Options::default()) {
            prop_assert!(error.line.is_some() || error.message.contains("no FROM"), "{error}");
        }
        if let Ok(ignore) = Ignore::parse(".dockerignore", bytes) {
            prop_assert!(!ignore.prunes("a") || ignore.excludes("a/b"));
        }
    }
}

#[test]
fn small_dockerfile_that_expands_too_far_gets_a_short_error() {
    let lines =
        |count, line: fn(usize) -> String| String::from_iter((0..count).map(|i| line(i) + "\n"));
    let large = format!("ENV A=xxxxxxxxxxxxxxxx\n{}", "ENV A=$A$A\n".repeat(15));
    let total = "expands to more than 64 MiB";
    for (body, expected) in [
        (large.clone() + &lines(4000, |i| format!("ENV B{i}=$A")), total),
        (format!("{large}COPY {} /", "$A ".repeat(9000)), total),
        (large.clone() + &"RUN x\n".repeat(200), total),
        (large.clone() + "USER $A\n" + &"WORKDIR /a\n".repeat(200), total),
        ("EXPOSE 1-65535\n".repeat(17), total),
        (large.clone() + &lines(10, |i| format!("LABEL b{i}=$A")), "nodes read at most 4194304"),
        (lines(2001, |i| format!("ARG B{i}=1")), "more than 2000 variables"),
        ("RUN x\n".repeat(5000), "more than 5000 instructions"),
        (format!("ENV A={}", "${A:-".repeat(100_000)), "nested more than 32"),
    ] {
        let plan = |dockerfile: Dockerfile| {
            dockerfile.select(&Options::default(), &Platform::linux("x86_64")).map(drop)
        };
        let parsed = Dockerfile::parse("D", format!("FROM scratch\n{body}").into_bytes());
        let message = parsed.and_then(plan).unwrap_err().to_string();
        assert!(message.contains(expected) && message.len() < 4000, "{expected}: {message}");
    }
}

#[test]
fn onbuild_runs_once_after_from() {
    let parent = "FROM a AS parent\nONBUILD RUN <<EOF\nmake\nEOF\nRUN first\n";
    let stage = target(parent);
    assert_eq!(stage.image.config.on_build, ["RUN <<EOF\nmake\nEOF"]);
    assert_eq!(stage.steps.len(), 1);
    let texts = |stage: &Stage| Vec::from_iter(stage.steps.iter().map(|step| step.text.clone()));
    let child = format!("{parent}FROM parent AS child\nRUN own\n");
    assert_eq!(texts(&target(&child)), ["ONBUILD RUN <<EOF (make)", "RUN own"]);
    assert!(target(&format!("{child}FROM child")).steps.is_empty());
    assert!(!plan_with(&child, &Options::default()).needs_whole_contexts);

    let plan = plan_with("FROM triggers", &Options::default());
    assert!(plan.needs_whole_contexts && plan.stages[0].image.config.on_build.is_empty());
    assert_matches!(&copy(&plan.stages[0], 0).sources[0], CopySource::Path { path, .. } if path.ends_with("f1"));
}
