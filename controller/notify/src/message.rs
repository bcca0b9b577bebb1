//! The request for each format. Names and messages come from the cluster's users, and stay text in each.

use crate::tracker::{Changes, id, summary};
use anyhow::Result;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::Request;
use http::header::{AUTHORIZATION, CONTENT_TYPE, USER_AGENT};
use http_body_util::Full;
use jiff::Timestamp;
use rkube_api::terminal::escape;
use rkube_api::text::shortened;
use rkube_why::object::counted;
use rkube_why::{Finding, Remedy, Report, Severity};
use rkube_wire::notifications::{Format, Summary, Target};
use serde_json::{Value, json};

/// Slack accepts 3,000 characters in a block, and ntfy 4,096 bytes.
const MAX_TEXT_BYTES: usize = 2900;
const MAX_TITLE_BYTES: usize = 140;

/// The part of a finding that may be sent to a target.
pub fn disclosed(target: &Target, finding: &Finding) -> Finding {
    if target.include_logs { finding.clone() } else { without_details(finding) }
}

/// Logs, evidence, quotations, changed fields and patches may all contain secrets.
fn without_details(finding: &Finding) -> Finding {
    let finding = finding.clone().without_quotations();
    let remedies = finding.remedies.iter().take(1).map(|remedy| {
        let commands = remedy.commands.iter().filter(|command| shows_a_log(command));
        Remedy { commands: commands.cloned().collect(), ..Remedy::new(&remedy.action) }
    });
    let object = &finding.object;
    let details = Remedy::new("show the details and all remedies");
    let details = match object.namespace.as_str() {
        "" | "kube-system" => details.run("", "why -A", &[]),
        namespace => details.run(namespace, "why {}", &[&object.to_string()]),
    };
    let remedies = remedies.chain([details]).collect();
    Finding { evidence: Vec::new(), log: None, change: None, remedies, ..finding }
}

/// Such a command contains only names.
fn shows_a_log(command: &str) -> bool {
    let words = Vec::from_iter(command.split(' '));
    matches!(
        words[..],
        ["rkubectl", "-n", _, "logs", ..] | ["rkubectl", "-n", _, "compose" | "docker", "logs", ..]
    )
}

/// Without changes, the message is a test.
fn title_and_text(target: &Target, begun: &Report, ended: &[&Summary]) -> (String, String) {
    let subject = |first: &Summary, count: usize| match count - 1 {
        0 => format!("{}: {}", first.object, first.cause),
        // A long title is cut at its end.
        more => format!("{} and {}: {}", first.object, counted(more, "more finding"), first.cause),
    };
    let mut text = begun.findings_text();
    for Summary { object, cause, .. } in ended {
        text.push_str(&escape(&format!("resolved: {object}: {cause}")));
        text.push('\n');
    }
    let title = match (begun.findings.first(), ended.first()) {
        (Some(first), _) => subject(&summary(first), begun.findings.len()),
        (None, Some(first)) => format!("Resolved: {}", subject(first, ended.len())),
        (None, None) => {
            text = "Notifications from this cluster arrive here.".into();
            "Test".into()
        }
    };
    let title = escape(&format!("[{}] {title}", target.cluster));
    (shortened(&title, MAX_TITLE_BYTES), shortened(text.trim_end(), MAX_TEXT_BYTES))
}

/// The findings of `changes` must be [`disclosed`] ones.
pub fn request(target: &Target, changes: &Changes, now: Timestamp) -> Result<Request<Full<Bytes>>> {
    let findings = changes.begun.iter().copied().cloned().collect();
    let begun = Report { time: now, scope: Some(String::new()), findings, ..Report::default() };
    let ended = Vec::from_iter(changes.ended.values());
    let (title, text) = title_and_text(target, &begun, &ended);
    let mut request = Request::post(&target.url).header(USER_AGENT, "rkube");
    if let Some(token) = &target.token {
        request = request.header(AUTHORIZATION, format!("Bearer {token}"));
    }
    let body = match target.format {
        Format::Heartbeat => return Ok(request.method("GET").body(Full::default())?),
        Format::Ntfy => {
            let has_error =
                begun.findings.iter().any(|finding| finding.severity == Severity::Error);
            // RFC 2047 carries any title in a header.
            let request = request
                .header("Title", format!("=?UTF-8?B?{}?=", STANDARD.encode(title)))
                .header("Priority", if has_error { "high" } else { "default" });
            return Ok(request
                .header(CONTENT_TYPE, "text/plain; charset=utf-8")
                .body(text.into())?);
        }
        Format::Slack => {
            let plain = |text: &str| json!({"type": "plain_text", "text": text, "emoji": false});
            let blocks = json!([{"type": "header", "text": plain(&title)}, {"type": "section", "text": plain(&text)}]);
            let preview = title.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
            json!({"text": preview, "mrkdwn": false, "blocks": blocks})
        }
        Format::Json => {
            let findings =
                begun.findings.iter().map(|finding| with_id(json!(finding), &id(finding)));
            let resolved = changes.ended.iter().map(|(id, summary)| with_id(json!(summary), id));
            json!({
                "cluster": target.cluster,
                "time": format!("{now:.0}"),
                "test": changes.is_empty(),
                "title": title,
                "text": text,
                "findings": Value::from_iter(findings),
                "resolved": Value::from_iter(resolved),
            })
        }
    };
    Ok(request.header(CONTENT_TYPE, "application/json").body(body.to_string().into())?)
}

fn with_id(mut object: Value, id: &str) -> Value {
    object["id"] = id.into();
    object
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;
    use rkube_api::kinds;
    use rkube_why::ObjectRef;
    use rkube_why::finding::Log;

    async fn sent(format: &str, include_logs: bool, cause: &str) -> (http::HeaderMap, String) {
        let target = json!({"url": "http://hook.test/", "format": format, "cluster": "<!here>\r\nX: ü",
            "includeLogs": include_logs, "delaySeconds": 1, "test": ""});
        let web = ObjectRef::new(kinds::DEPLOYMENT, "shop", "web");
        let log = Log { pod: "p".into(), container: "c".into(), lines: vec!["SECRET 1".into()] };
        let finding = Finding::error("ContainerCrashed", &web, format!("{cause} in SECRET 4"))
            .quoting("SECRET 4")
            .evidence("SECRET 2")
            .log(log)
            .remedy(Remedy::new("change the port").patch(&web, &json!({"env": "SECRET 3"})).run(
                "shop",
                "logs p",
                &[],
            ));
        let target = serde_json::from_value(target).unwrap();
        let finding = disclosed(&target, &finding);
        let changes = Changes { begun: vec![&finding], ..Changes::default() };
        let (head, body) = request(&target, &changes, Timestamp::UNIX_EPOCH).unwrap().into_parts();
        (head.headers, String::from_utf8(body.collect().await.unwrap().to_bytes().into()).unwrap())
    }

    #[tokio::test]
    async fn details_are_sent_only_on_request() {
        for format in ["json", "slack", "ntfy"] {
            let (_, short) = sent(format, false, "it exits").await;
            let has = |part| short.contains(part);
            assert!(has("it exits") && has("change the port") && !has("SECRET"), "{short}");
            assert!(has("rkubectl -n shop logs p"), "{short}");
            let (_, full) = sent(format, true, "it exits").await;
            assert!((1..=4).all(|n| full.contains(&format!("SECRET {n}"))), "{full}");
        }
    }

    #[tokio::test]
    async fn users_text_is_no_markup_and_no_header() {
        let slack: Value =
            serde_json::from_str(&sent("slack", false, "<!channel>").await.1).unwrap();
        assert_eq!(
            slack["text"],
            r"[&lt;!here&gt;\r\nX: ü] shop/deployment/web: &lt;!channel&gt; in [omitted]"
        );
        assert!([0, 1].iter().all(|block| slack["blocks"][block]["text"]["type"] == "plain_text"));
        let (headers, body) = sent("ntfy", false, "it\nresolved: \x1b[2J").await;
        assert!(headers["title"].to_str().unwrap().starts_with("=?UTF-8?B?"));
        assert!(!body.contains("\nresolved") && !body.contains('\x1b'), "{body}");
    }
}
