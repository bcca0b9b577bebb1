//! Measures how one user's flood affects another: the p99 of a light user's gets during the flood, relative to an idle
//! server. The flood and its generator also use cores, so the baseline is the same flood against another server on the
//! same machine.

use crate::connection::{Connection, Credentials};
use crate::process::{Server, block_on, load};
use crate::{Measurement, Target};
use bytes::Bytes;
use http_body_util::BodyExt;
use std::time::{Duration, Instant};

/// The result's name, the request that the load generator sends on 64 connections, and the request count.
const FLOODS: [(&str, &str, &str); 3] = [
    ("p99 beside a flood of gets", "get", "200000"),
    ("p99 beside a flood of creates", "create", "40000"),
    ("p99 beside a flood of lists", "list", "3000"),
];
const REQUEST_INTERVAL: Duration = Duration::from_millis(4);

/// One result for each kind of flood.
pub fn floods() -> Vec<Measurement> {
    let [server, neighbour] = [(); 2].map(|()| {
        let (server, _) = Server::start();
        load(&server.kubeconfig(), &["pods", "1000"]);
        server
    });
    let credentials = Credentials::read(&server.kubeconfig()).expect("a kubeconfig");
    let results = block_on(async {
        let mut connection = credentials.connect().await;
        let mut results = Vec::new();
        for (name, what, total) in FLOODS {
            let idle = p99(&mut connection, |count| count == 1000).await;
            let mut beside = async |flooded: &Server| {
                let kubeconfig = flooded.kubeconfig();
                let flood = std::thread::spawn(move || {
                    load(&kubeconfig, &["requests", what, "64", total, "run"])
                });
                let p99 = p99(&mut connection, |_| flood.is_finished()).await;
                (p99, flood.join().expect("the flood's results"))
            };
            let (floor, _) = beside(&neighbour).await;
            let (beside, flood) = beside(&server).await;
            results.push(Measurement {
                name,
                value: beside / idle,
                unit: "times",
                target: Target::Below(2.0),
                note: format!(
                    "{beside:.2} ms, idle {idle:.2} ms, floor {floor:.2} ms; the flood: {:.0}/s, p99 {:.2} ms",
                    flood[0], flood[1]
                ),
            });
        }
        results
    });
    server.stop();
    neighbour.stop();
    results
}

/// The p99 latency in milliseconds of gets sent until `is_enough` returns true.
async fn p99(connection: &mut Connection, is_enough: impl Fn(usize) -> bool) -> f64 {
    let calm = [("impersonate-user", "calm"), ("impersonate-group", "system:masters")];
    let mut times = Vec::new();
    while times.is_empty() || !is_enough(times.len()) {
        tokio::time::sleep(REQUEST_INTERVAL).await;
        let sent_at = Instant::now();
        let response = connection.send("GET", "/api/v1/namespaces/default", &calm, Bytes::new());
        let response = response.await.expect("a response");
        assert_eq!(response.status(), 200);
        response.into_body().collect().await.expect("a body");
        times.push(sent_at.elapsed().as_secs_f64() * 1e3);
    }
    times.sort_by(f64::total_cmp);
    times[(times.len() - 1) * 99 / 100]
}
