//! `rkube kubeconfig`: creates an administrator's kubeconfig for use on another machine.
//!
//! The kubeconfig in the data directory points at the loopback address. The serving certificate may not include the
//! address that remote clients use (for example, behind NAT). In that case, `tls-server-name` is set to the name in
//! every member's certificate.

use crate::args::KubeconfigArgs;
use anyhow::{Context, Result};
use http::Uri;
use rkube_apiserver::config::ApiServerConfig;
use rkube_apiserver::pki::{self, certificate_names};
use rkube_client::token;
use rkube_process::host;
use serde_yaml::Value;

/// Writes the kubeconfig to a file, or prints it.
pub fn run(args: &KubeconfigArgs) -> Result<()> {
    let config = ApiServerConfig::new(&args.data.data_dir);
    let own = args.data.data_dir.join("admin.kubeconfig");
    let text = std::fs::read_to_string(&own).with_context(|| {
        format!("failed to read {}, which `rkube server` and `rkube up` write", own.display())
    })?;
    let server = args.server.as_deref().map(token::https_url).transpose()?;
    let names = certificate_names::of_server(&config)?;
    let text = for_remote_use(&text, server, &names).with_context(|| own.display().to_string())?;
    match &args.file {
        Some(file) => Ok(pki::write_file(file, text.as_bytes(), true)?),
        None => {
            print!("{text}");
            Ok(())
        }
    }
}

/// Rewrites a kubeconfig to point at `server`, or at this machine's address instead of loopback. `names` are the names
/// in the serving certificate.
fn for_remote_use(text: &str, server: Option<Uri>, names: &[String]) -> Result<String> {
    let mut kubeconfig: Value = serde_yaml::from_str(text)?;
    let cluster = kubeconfig.get_mut("clusters").and_then(|all| all.get_mut(0));
    let cluster = cluster.and_then(|entry| entry.get_mut("cluster"));
    let cluster =
        cluster.and_then(Value::as_mapping_mut).context("the kubeconfig has no cluster")?;
    let own = cluster
        .get("server")
        .and_then(Value::as_str)
        .context("the kubeconfig's cluster has no server")?;
    let url = match server {
        Some(url) => url,
        None => reachable(token::https_url(own)?)?,
    };
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    if !names.iter().any(|name| name.eq_ignore_ascii_case(host)) {
        cluster.insert("tls-server-name".into(), rkube_client::SERVER_NAME.into());
    }
    cluster.insert("server".into(), url.to_string().trim_end_matches('/').into());
    Ok(serde_yaml::to_string(&kubeconfig)?)
}

/// Replaces a loopback host with this machine's address.
fn reachable(url: Uri) -> Result<Uri> {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    if !host.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback()) {
        return Ok(url);
    }
    let port = url.port_u16().unwrap_or(443);
    Ok(format!("https://{}", pki::authority(host::address(), port)).parse()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCAL_KUBECONFIG: &str =
        "clusters:\n- name: rkube\n  cluster: {server: 'https://127.0.0.1:7443'}\n";

    fn cluster(server: Option<&str>) -> Value {
        let names = ["kubernetes", "192.0.2.5", "2001:db8::1"].map(String::from);
        let server = server.map(|url| token::https_url(url).unwrap());
        let text = for_remote_use(LOCAL_KUBECONFIG, server, &names).unwrap();
        serde_yaml::from_str::<Value>(&text).unwrap()["clusters"][0]["cluster"].clone()
    }

    #[test]
    fn a_host_in_the_certificate_needs_no_tls_server_name() {
        for url in ["https://192.0.2.5:6443", "https://[2001:db8::1]:6443", "https://Kubernetes"] {
            let cluster = cluster(Some(url));
            assert_eq!(cluster["server"].as_str().unwrap().to_lowercase(), url.to_lowercase());
            assert!(cluster.get("tls-server-name").is_none(), "{url}");
        }
    }

    #[test]
    fn another_host_gets_the_shared_tls_server_name() {
        let cluster = cluster(Some("https://gate.example.org:443/"));
        assert_eq!(cluster["server"], "https://gate.example.org:443");
        assert_eq!(cluster["tls-server-name"], "kubernetes");
    }

    #[test]
    fn server_defaults_to_the_host_address() {
        let server = cluster(None)["server"].as_str().unwrap().to_owned();
        assert_eq!(server, format!("https://{}", pki::authority(host::address(), 7443)));
    }
}
