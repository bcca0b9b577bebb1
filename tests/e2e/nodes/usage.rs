//! Resource usage of nodes and pods, in `top` and in the kubelet's metrics.

use crate::Test;
use crate::cluster::Cluster;
use crate::kubectls::kubectls;
use crate::run::{CommandOutput, eventually, run};

pub const TESTS: &[Test] = &[
    ("top_reports_cpu_usage", top),
    ("agents_serve_usage_metrics", monitors),
    ("agents_serve_the_series_of_the_standard_dashboards", dashboards),
];

/// Creates two pods: one uses its whole 200m CPU limit, the other sleeps.
fn pods(cluster: &Cluster, ns: &str) {
    for (name, script) in [("burns", "while :; do :; done"), ("sleeps", "exec sleep 1000")] {
        cluster.apply(&format!(
            "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}, namespace: {ns}, labels: {{app: {name}}}}}\n\
             spec:\n  terminationGracePeriodSeconds: 0\n  containers:\n  - name: c\n    \
             image: registry.rkube.local/web:1\n    command: [sh, -c, '{script}']\n    \
             resources: {{limits: {{cpu: 200m, memory: 64Mi}}}}\n"
        ));
    }
    let all = ["-n", ns, "wait", "--for=condition=Ready", "pod", "--all", "--timeout=60s"];
    cluster.rkubectl(&all).ok();
}

/// Parses names and millicores from rows that end with CPU and memory.
fn rows(table: &str) -> Vec<(String, u64)> {
    let rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    rows.map(|row| {
        let cpu = row[row.len() - 2].strip_suffix('m').expect("thousandths").parse();
        assert!(row[row.len() - 1].ends_with("Mi"), "{table}");
        (row[0].to_owned(), cpu.expect("a number"))
    })
    .collect()
}

fn top(cluster: &Cluster) {
    let namespace = cluster.namespace("top");
    let ns = namespace.name.as_str();
    pods(cluster, ns);
    // A completed pod has no row.
    cluster.apply(&format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: ended, namespace: {ns}}}\n\
         spec: {{restartPolicy: Never, containers: [{{name: c, image: 'registry.rkube.local/web:1', command: ['true']}}]}}\n"
    ));
    let done = "--for=jsonpath={.status.phase}=Succeeded";
    cluster.rkubectl(&["-n", ns, "wait", done, "pod/ended", "--timeout=60s"]).ok();
    let mut programs: Vec<String> = kubectls().into_iter().map(|(_, path)| path).collect();
    programs.push(env!("CARGO_BIN_EXE_rkubectl").into());
    for program in &programs {
        let top = |args: &[&str]| -> CommandOutput {
            cluster.kubectl(program, &[&["top"], args].concat())
        };
        let sorted = ["pod", "-n", ns, "--sort-by=cpu", "--no-headers"];
        eventually(&format!("{program}: one burns, one sleeps"), 60, || {
            let rows = rows(&top(&sorted).ok());
            let [(first, burnt), (second, slept)] = rows.as_slice() else { return None };
            let is_sorted = (first.as_str(), second.as_str()) == ("burns", "sleeps");
            (is_sorted && (100..=250).contains(burnt) && *slept < 20).then_some(())
        });
        let one = top(&["pod", "-n", ns, "-l", "app=burns", "--containers", "--no-headers"]).ok();
        assert!(one.starts_with("burns") && one.lines().count() == 1, "{program}: {one}");
        let all = top(&["pod", "-A"]).ok();
        assert!(all.starts_with("NAMESPACE") && all.contains("sleeps"), "{program}: {all}");
        let nodes = top(&["node"]).ok();
        assert!(nodes.lines().count() == 4 && nodes.contains('%'), "{program}: {nodes}");
    }
}

fn monitors(cluster: &Cluster) {
    let namespace = cluster.namespace("monitors");
    let ns = namespace.name.as_str();
    pods(cluster, ns);
    let node = cluster.get(&["-n", ns, "pod", "burns"], "{.spec.nodeName}");
    let read = |path: &str| {
        let path = format!("/api/v1/nodes/{node}/proxy{path}");
        cluster.rkubectl(&["get", "--raw", &path]).ok()
    };
    let cadvisor = read("/metrics/cadvisor");
    let of_pod = format!("namespace=\"{ns}\",pod=\"burns\"");
    for family in [
        "container_cpu_usage_seconds_total",
        "container_memory_working_set_bytes",
        "container_memory_rss",
        "container_oom_events_total",
        "container_network_receive_bytes_total",
        "container_network_transmit_bytes_total",
        "container_spec_cpu_quota",
        "container_spec_memory_limit_bytes",
    ] {
        let mut of_family =
            cadvisor.lines().filter(|line| line.starts_with(&format!("{family}{{")));
        assert!(of_family.any(|line| line.contains(&of_pod)), "{family}: {cadvisor}");
    }
    let limit = cadvisor.lines().find(|line| {
        line.starts_with("container_spec_memory_limit_bytes{container=\"c\"")
            && line.contains(&of_pod)
    });
    assert!(limit.is_some_and(|line| line.ends_with(" 67108864")), "{limit:?}");
    let summary: serde_json::Value = serde_json::from_str(&read("/stats/summary")).expect("JSON");
    let pods = summary["pods"].as_array().expect("pods");
    let pod = pods.iter().find(|pod| pod["podRef"]["name"] == "burns").expect("the pod");
    assert!(pod["memory"]["workingSetBytes"].as_u64() > Some(0), "{pod}");
    assert_eq!(pod["network"]["name"], "eth0");
    scrape_agent(cluster, ns, &node);
}

fn dashboards(cluster: &Cluster) {
    let namespace = cluster.namespace("dashboards");
    let ns = namespace.name.as_str();
    cluster.apply(&format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: p, namespace: {ns}}}\n\
         spec:\n  nodeName: node-1\n  terminationGracePeriodSeconds: 0\n  containers:\n  - name: c\n    \
         image: registry.rkube.local/web:1\n    command: [sh, -c, 'while :; do :; done']\n    \
         resources: {{limits: {{cpu: 100m}}}}\n    \
         readinessProbe: {{tcpSocket: {{port: 1}}, periodSeconds: 1}}\n"
    ));
    let of_pod = &*format!(r#"namespace="{ns}",pod="p""#);
    for (path, name, labels) in [
        ("/cadvisor", "container_cpu_cfs_periods_total", of_pod),
        ("/cadvisor", "container_cpu_cfs_throttled_periods_total", of_pod),
        ("/cadvisor", "container_cpu_cfs_throttled_seconds_total", of_pod),
        ("/cadvisor", "container_threads", of_pod),
        ("/cadvisor", "container_memory_cache", r#"id="/""#),
        ("/probes", "prober_probe_total", r#"probe_type="Readiness",result="failed""#),
        ("/slis", "kubernetes_healthcheck", ""),
        ("", "kubelet_node_name", r#"node="node-1""#),
        ("", "kubelet_running_pods", ""),
        ("", "kubelet_runtime_operations_total", "run_podsandbox"),
        ("", "kubelet_runtime_operations_duration_seconds_count", "start_container"),
        ("", "kubelet_cgroup_manager_duration_seconds_count", "create"),
        ("", "kubelet_pod_start_duration_seconds_count", ""),
        ("", "kubelet_certificate_manager_client_ttl_seconds", ""),
        ("", "kubernetes_build_info", r#"major="1""#),
        ("", "process_cpu_seconds_total", ""),
        ("", "process_resident_memory_bytes", ""),
    ] {
        let path = format!("/api/v1/nodes/node-1/proxy/metrics{path}");
        eventually(&format!("{name} is positive"), 60, || {
            let text = cluster.rkubectl(&["get", "--raw", &path]).ok();
            let mut samples = text.lines().filter_map(|line| line.split_once(' '));
            let found = samples.any(|(series, value)| {
                series.split('{').next() == Some(name)
                    && series.contains(labels)
                    && value.split(' ').next().and_then(|value| value.parse().ok()) > Some(0.0)
            });
            found.then_some(())
        });
    }
}

/// Scrapes the agent directly with a service account token, as Prometheus does.
fn scrape_agent(cluster: &Cluster, ns: &str, node: &str) {
    let k = |args: &[&str]| cluster.rkubectl(args).ok();
    let address = "{.status.addresses[?(@.type=='InternalIP')].address}";
    let address = cluster.get(&["node", node], address);
    let token = k(&["-n", ns, "create", "token", "default"]);
    let bearer = format!("Authorization: Bearer {}", token.trim());
    let scrape = || {
        let url = format!("https://{address}:10250/metrics/resource");
        run("curl", &["-sk", "--max-time", "30", "-H", &bearer, &url]).ok()
    };
    let user = format!("user=system:serviceaccount:{ns}:default");
    let denied = scrape();
    assert!(denied.starts_with("Forbidden") && denied.contains(&user), "{denied}");
    k(&["create", "clusterrole", ns, "--verb=get", "--resource=nodes/metrics"]);
    let subject = format!("--serviceaccount={ns}:default");
    k(&["create", "clusterrolebinding", ns, &format!("--clusterrole={ns}"), &subject]);
    let metrics = scrape();
    k(&["delete", "clusterrole,clusterrolebinding", ns]);
    assert!(metrics.contains("\nresource_scrape_error 0"), "{metrics}");
}
