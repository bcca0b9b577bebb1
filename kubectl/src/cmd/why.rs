//! `why`: finds the cause and the remedy of faults. The rules are in the crate `rkube-why`.

use super::diff::exit_like_diff;
use super::intended::with_typed_names;
use rkube_cli::at::AtFlag;
use rkube_cli::context::Context;
use rkube_cli::diagnosis::survey;
use rkube_cli::error::{Error, Result};
use rkube_cli::resource::{self, ObjectQuery, TargetFlags};
use rkube_why::{Options, Report};

/// The exit codes with `--exit-code`, which are those of `diff`.
const EXIT_FAULTS: u8 = 1;
const EXIT_INCONCLUSIVE: u8 = 2;

#[derive(clap::Args, Debug)]
pub struct WhyArgs {
    #[command(flatten)]
    target: TargetFlags,
    /// Examine all namespaces, and without a type also the nodes
    #[arg(long, short = 'A')]
    all_namespaces: bool,
    /// Output format
    #[arg(long, short = 'o', value_name = "FORMAT", value_parser = ["json"])]
    output: Option<String>,
    /// Exit with 1 if there is an error or a warning, and with 2 if the examination failed
    #[arg(long)]
    exit_code: bool,
    #[command(flatten)]
    at: AtFlag,
}

pub async fn run(ctx: &Context, args: &WhyArgs) -> Result<()> {
    let outcome = examine(ctx, args).await;
    if !args.exit_code {
        return outcome.map(drop);
    }
    let code = outcome.map(|report| match (report.has_faults(), report.is_conclusive()) {
        (true, _) => EXIT_FAULTS,
        (false, true) => 0,
        (false, false) => EXIT_INCONCLUSIVE,
    });
    exit_like_diff(ctx, code)
}

/// Prints the report, and then fails if an object could not be fetched.
async fn examine(ctx: &Context, args: &WhyArgs) -> Result<Report> {
    let past = args.at.context(ctx).await?;
    let ctx = past.as_ref().unwrap_or(ctx);
    let options = Options { now: ctx.now(), live: past.is_none() };
    let (report, errors) = if args.target.is_empty() {
        (survey_without_selector(ctx, args, &options).await?, Vec::new())
    } else {
        // As in `get`, a type without a name stands for all its objects.
        let is_type = matches!(&args.target.resources[..], [only] if !only.contains('/'));
        let all = args.target.all || is_type;
        let all_namespaces = args.all_namespaces;
        let query = ObjectQuery { all, all_namespaces, ..args.target.wanted() };
        let (infos, errors) = match resource::fetch(ctx, &query).await {
            Ok(fetched) => fetched,
            Err(error) => {
                return Err(with_typed_names(ctx, "why", &args.target.resources, error).await);
            }
        };
        if infos.is_empty() && errors.is_empty() {
            ctx.io.note("No resources found");
        }
        let objects = Vec::from_iter(infos.into_iter().map(|info| info.object));
        (rkube_why::explain(ctx.http().await?, &objects, &options).await, errors)
    };
    if report.examined > 0 || errors.is_empty() {
        ctx.io.print(if args.output.is_some() { report.json() } else { report.text() });
    }
    Error::collect(errors).map(|()| report)
}

async fn survey_without_selector(
    ctx: &Context,
    args: &WhyArgs,
    options: &Options,
) -> Result<Report> {
    let select = &args.target.select;
    if select.selector.is_some() || select.field_selector.is_some() {
        return Err(Error::msg(
            "a selector needs a type, as in: rkubectl why deployments -l app=web",
        ));
    }
    let namespace = if args.all_namespaces { None } else { Some(ctx.namespace().await?) };
    survey(ctx, namespace.as_deref(), options).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::{Request, Response};
    use kube::client::Body;
    use rkube_cli::client::Http;
    use rkube_cli::io::Io;
    use serde_json::{Value, json};

    /// The pod `ok` is ready and `bad` was evicted. Nothing can be listed in the namespace `closed`.
    fn respond(path: &str) -> (u16, Value) {
        let pod = |name: &str, status: Value| {
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "t"},
                "spec": {"nodeName": "n"}, "status": status})
        };
        let ok = pod(
            "ok",
            json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}),
        );
        let bad = pod("bad", json!({"phase": "Failed", "reason": "Evicted"}));
        let pods = json!({"name": "pods", "singularName": "pod", "kind": "Pod", "namespaced": true, "verbs": ["get"]});
        let status =
            |code: u16| (code, json!({"kind": "Status", "code": code, "message": "rejected"}));
        match path {
            "/api" => (200, json!({"versions": ["v1"]})),
            "/apis" => (200, json!({"groups": []})),
            "/api/v1" => (200, json!({"groupVersion": "v1", "resources": [pods]})),
            "/api/v1/namespaces/t" => (200, json!({"metadata": {"name": "t"}})),
            "/api/v1/namespaces/t/pods" => (200, json!({"items": [ok, bad]})),
            "/api/v1/namespaces/t/pods/ok" => (200, ok),
            "/api/v1/namespaces/t/pods/bad" => (200, bad),
            _ if path.contains("/namespaces/closed") => status(403),
            _ => status(404),
        }
    }

    async fn rkubectl(line: &str) -> (u8, String) {
        let send = |request: Request<Body>| {
            let (code, body) = respond(request.uri().path());
            let body = Body::from(body.to_string().into_bytes());
            std::future::ready(Response::builder().status(code).body(body))
        };
        let (io, out, err) = Io::memory("");
        let args = Vec::from_iter(["rkubectl"].into_iter().chain(line.split(' ')).map(Into::into));
        let cli = crate::parse(&args, &io).unwrap();
        let http =
            Http::new(kube::Client::new(tower::service_fn(send), "t"), io.clone(), "https://h");
        let code = crate::run(&Context::with_http(cli.global.clone(), io, http), cli.verb).await;
        (code, out.text() + &err.text())
    }

    #[tokio::test]
    async fn exit_code_reflects_findings_only_on_request() {
        for (line, expected, part) in [
            ("-n t why pod/ok pod/bad", 0, "error: pod/bad: the pod was evicted"),
            ("-n t why pod/ok --exit-code", 0, "No problem found."),
            ("-n t why pod/bad --exit-code -o json", 1, r#""code": "PodEvicted""#),
            ("-n t why --exit-code", 1, "1 error and 0 warnings in namespace t"),
            ("-n t why pod/bad pod/gone", 1, "evicted"),
            ("-n t why pod/gone --exit-code", 2, "rejected"),
            ("-n typo why --exit-code", 2, "rejected"),
            ("-n closed why --exit-code", 2, "inconclusive"),
            ("-n t why -l app=web", 1, "a selector needs a type"),
        ] {
            let (code, output) = rkubectl(line).await;
            assert!(code == expected && output.contains(part), "{line}: {code}: {output}");
        }
    }
}
