//! `rkube token`: manages the tokens with which nodes and members join.

use crate::args::{TokenCommand, TokenCreateArgs, TokenDeleteArgs, TokenRole};
use crate::{client, member};
use anyhow::{Context, Result, bail};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{DeleteParams, ListParams};
use kube::{Api, Client};
use rkube_api::registry::human_duration;
use serde::Deserialize;
use serde_json::{Value, json};

/// The field selector for bootstrap token Secrets.
const TYPE_SELECTOR: &str = "type=bootstrap.kubernetes.io/token";
const SECRET_NAME_PREFIX: &str = "bootstrap-token-";

/// Runs a subcommand of `rkube token`.
pub async fn run(command: TokenCommand) -> Result<()> {
    match command {
        TokenCommand::Create(args) => create_and_print(&args).await,
        TokenCommand::List(args) => {
            let api = secrets(&client::admin(&args).await?);
            let params = ListParams::default();
            let list = api
                .list(&params.fields(TYPE_SELECTOR))
                .await
                .context("failed to list join tokens")?;
            print!("{}", table(&list.items, Timestamp::now()));
            Ok(())
        }
        TokenCommand::Delete(args) => delete(&args).await,
    }
}

async fn create_and_print(args: &TokenCreateArgs) -> Result<()> {
    let role = match (args.role, &args.node) {
        (Some(TokenRole::Any), Some(_)) => {
            bail!("--node creates a node token and cannot be combined with --role any")
        }
        (Some(role), _) => role,
        (None, _) => TokenRole::Node,
    };
    let seconds = args.ttl.as_secs();
    if seconds == 0 && !args.ttl.is_zero() {
        bail!(
            "invalid --ttl {:?}: must be at least one second, or 0 for a token that never expires",
            args.ttl
        );
    }
    let wanted = json!({
        "role": role.name(), "ttlSeconds": seconds, "description": args.description,
        "node": args.node.as_deref().unwrap_or_default(),
    });
    println!("{}", create(&client::admin(&args.admin).await?, &wanted).await?);
    Ok(())
}

#[derive(Deserialize)]
struct Created {
    token: String,
}

/// Creates a token from a request body and returns it.
pub async fn create(client: &Client, wanted: &Value) -> Result<String> {
    let request = http::Request::post("/rkube/v1/tokens")
        .header("content-type", "application/json")
        .body(serde_json::to_vec(wanted)?)?;
    let created: kube::Result<Created> = client.request(request).await;
    let created = created.map_err(|error| match error {
        // Show only the `Status` message.
        kube::Error::Api(status) => {
            anyhow::anyhow!("failed to create a join token: {}", status.message)
        }
        error => anyhow::Error::new(error).context("failed to create a join token"),
    });
    Ok(created?.token)
}

fn secrets(client: &Client) -> Api<Secret> {
    Api::namespaced(client.clone(), "kube-system")
}

const HEADER: [&str; 6] = ["ID", "ROLE", "NODE", "TTL", "EXPIRES", "DESCRIPTION"];

/// Formats tokens as a table, without their secrets.
fn table(tokens: &[Secret], now: Timestamp) -> String {
    let mut rows = vec![HEADER.map(str::to_owned)];
    rows.extend(tokens.iter().map(|token| {
        let entry = |key: &str| {
            let bytes = token.data.as_ref().and_then(|data| data.get(key));
            bytes.map(|bytes| String::from_utf8_lossy(&bytes.0).into_owned()).unwrap_or_default()
        };
        let end = entry("expiration");
        let left = match end.parse::<Timestamp>() {
            Ok(end) if end <= now => "<expired>".into(),
            Ok(end) => human_duration(end.duration_since(now).as_secs()),
            Err(_) => "<forever>".into(),
        };
        // The server applies the same default.
        let role = if entry("role") == "any" { "any" } else { "node" };
        [entry("token-id"), role.into(), entry("node-name"), left, end, entry("description")].map(
            |text| if text.is_empty() { "-".into() } else { rkube_api::terminal::printable(&text) },
        )
    }));
    member::columns(&rows)
}

async fn delete(args: &TokenDeleteArgs) -> Result<()> {
    let api = secrets(&client::admin(&args.admin).await?);
    for token in &args.tokens {
        let id = id_of(token)?;
        match api.delete(&format!("{SECRET_NAME_PREFIX}{id}"), &DeleteParams::default()).await {
            Ok(_) => println!("token {id} deleted"),
            Err(kube::Error::Api(status)) if status.code == 404 => {
                bail!("there is no token {id:?}")
            }
            Err(error) => {
                return Err(error).with_context(|| format!("failed to delete token {id}"));
            }
        }
    }
    Ok(())
}

/// Returns the ID of a token, given the whole token or its ID. Invalid input may be a secret, so the error does not
/// include it.
fn id_of(token: &str) -> Result<&str> {
    let id = token.split('.').next().unwrap_or_default();
    let good = id.len() == 6 && id.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
    if !good {
        bail!("invalid token ID: expected six lowercase letters or digits; see `rkube token list`");
    }
    Ok(id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::ByteString;

    #[test]
    fn the_table_shows_everything_but_the_secret() {
        let token = |entries: &[(&str, &str)]| Secret {
            data: Some(
                entries.iter().map(|(k, v)| ((*k).to_owned(), ByteString((*v).into()))).collect(),
            ),
            ..Secret::default()
        };
        let secret = ("token-secret", "0123456789abcdef");
        let tokens = [
            token(&[("token-id", "abcdef"), secret, ("role", "any"), ("description", "a\nb")]),
            token(&[("token-id", "ghijkl"), secret, ("expiration", "2030-01-01T01:30:00Z")]),
            token(&[("token-id", "mnopqr"), secret, ("expiration", "2029-01-01T00:00:00Z")]),
        ];
        let shown = table(&tokens, "2030-01-01T00:00:00Z".parse().unwrap());
        let lines: Vec<&str> = shown.lines().collect();
        assert_eq!(lines[1], "abcdef  any   -     <forever>  -                     a b");
        assert_eq!(lines[2], "ghijkl  node  -     90m        2030-01-01T01:30:00Z  -");
        assert!(lines[3].contains("<expired>") && !shown.contains(secret.1), "{shown}");
    }

    #[test]
    fn id_is_extracted_from_a_full_token_or_a_bare_id() {
        assert_eq!(id_of("abcdef.0123456789abcdef:sha256:00").unwrap(), "abcdef");
        assert_eq!(id_of("abcdef").unwrap(), "abcdef");
        for bad in ["", "ABCDEF", "abc", "0123456789abcdef", "../etc"] {
            assert!(!id_of(bad).unwrap_err().to_string().contains("0123"), "{bad}");
        }
    }
}
