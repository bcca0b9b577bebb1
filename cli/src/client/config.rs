//! Converts the chosen context of a kubeconfig to kube's configuration.

use crate::error::{Error, Result};
use crate::flags::GlobalFlags;
use crate::kubeconfig::Chosen;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rkube_client::chain;
use serde_json::{Value, json};
use std::time::Duration;

pub fn in_cluster() -> bool {
    std::env::var_os("KUBERNETES_SERVICE_HOST").is_some()
}

pub async fn kube_config(
    chosen: &Chosen,
    flags: &GlobalFlags,
    configured: bool,
) -> Result<kube::Config> {
    if !configured
        && in_cluster()
        && let Ok(config) = kube::Config::incluster()
    {
        return Ok(config);
    }
    let mut cluster = chosen.cluster.clone();
    if !configured {
        cluster["server"] = "http://localhost:8080".into();
    }
    let mut user = chosen.user.clone();
    inline_files(&mut cluster, &mut user);
    let whole = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "it",
        "clusters": [{"name": "it", "cluster": cluster}],
        "users": [{"name": "it", "user": user}],
        "contexts": [{"name": "it", "context": {"cluster": "it", "user": "it"}}],
    });
    let wrong = |e: &(dyn std::error::Error + 'static)| {
        Error::msg(format!("invalid configuration of context {:?}: {}", chosen.context, chain(e)))
    };
    let whole = serde_json::from_value(whole).map_err(|e| wrong(&e))?;
    let mut config = rkube_client::load(whole).await.map_err(|e| wrong(&e))?;
    // Ten seconds are enough to connect on any working network.
    config.connect_timeout = Some(Duration::from_secs(10));
    impersonate(&mut config, flags)?;
    Ok(config)
}

/// Replaces the paths of certificate, key and token files by their content, since kube reads them
/// byte for byte: a byte order mark or a final line break would break them. Files that can't be
/// read are left to kube, which reports the error.
fn inline_files(cluster: &mut Value, user: &mut Value) {
    let text = |entry: &Value, field: &str| {
        let path = entry[field].as_str().filter(|path| !path.is_empty())?;
        Some((rkube_process::input::read(path).ok()?, crate::io::read_text(path).ok()?))
    };
    let inline = |entry: &mut Value, field: &str| {
        let data = format!("{field}-data");
        if entry[&data].is_null()
            && let Some((_, pem)) = text(entry, field)
        {
            entry[data] = STANDARD.encode(pem).into();
        }
    };
    inline(cluster, "certificate-authority");
    inline(user, "client-certificate");
    inline(user, "client-key");
    // Inline the token only if the file needs cleaning up. Otherwise keep the path, so that kube rereads the file when
    // the token expires.
    if user["token"].is_null()
        && let Some((bytes, token)) = text(user, "tokenFile")
        && bytes != token.trim().as_bytes()
    {
        user["token"] = token.trim().into();
    }
}

fn impersonate(config: &mut kube::Config, flags: &GlobalFlags) -> Result<()> {
    let user = flags.as_user.iter().map(|u| ("impersonate-user", u));
    let uid = flags.as_uid.iter().map(|u| ("impersonate-uid", u));
    let groups = flags.as_group.iter().map(|g| ("impersonate-group", g));
    for (name, value) in user.chain(uid).chain(groups) {
        let value = http::HeaderValue::from_bytes(value.as_bytes())
            .map_err(|_| Error::msg(format!("{value:?} can't be impersonated: not plain text")))?;
        config.headers.push((http::HeaderName::from_static(name), value));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credential_files_may_have_bom_utf16_or_trailing_newline() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, content: &[u8]| {
            std::fs::write(dir.path().join(name), content).unwrap();
            dir.path().join(name).display().to_string()
        };
        let wide: Vec<u8> = "\u{feff}pem\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let mut cluster = json!({"certificate-authority": file("ca", &wide)});
        let mut user = json!({"client-certificate": file("crt", b"\xef\xbb\xbfpem\n"),
            "client-key": "/nope", "tokenFile": file("token", b"abc\r\n")});
        inline_files(&mut cluster, &mut user);
        assert_eq!(cluster["certificate-authority-data"], STANDARD.encode("pem\r\n"));
        assert_eq!(user["client-certificate-data"], STANDARD.encode("pem\n"));
        assert_eq!((&user["client-key-data"], &user["token"]), (&Value::Null, &json!("abc")));
        let mut clean = json!({"tokenFile": file("clean", b"abc")});
        inline_files(&mut cluster, &mut clean);
        assert!(clean["token"].is_null());
    }
}
