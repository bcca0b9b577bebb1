//! Lists, and the page of one object.

use super::{open_tab, rkubectl, start};
use crate::cluster::Cluster;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

const DEFINITION: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: planets.console.test}
spec:
  group: console.test
  scope: Namespaced
  names: {kind: Planet, plural: planets}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, properties: {moons: {type: integer}}}}
    additionalPrinterColumns: [{name: Moons, type: integer, jsonPath: .moons}]
";

pub fn custom_resources(cluster: &Cluster) {
    const NS: &str = "console-lists";
    let _namespace = cluster.namespace(NS);
    cluster.apply(DEFINITION);
    rkubectl(cluster, NS, "wait --for=condition=Established crd/planets.console.test");
    let create = |namespace: &str, name: &str, moons: u32| {
        let metadata = json!({"name": name, "namespace": namespace});
        let planet = json!({"apiVersion": "console.test/v1", "kind": "Planet", "metadata": metadata, "moons": moons});
        cluster.apply(&planet.to_string());
    };
    for (name, moons) in [("mars", 2), ("mercury", 0), ("neptune", 16)] {
        create(NS, name, moons);
    }
    create("default", "pluto", 5);

    let console = start(cluster, &["-n", NS]);
    let browser = console.log_in();
    browser.find("link", "Resources").click();
    browser.main().find("link", "Planets").click();
    let table = browser.find("table", "");
    let lists = |expected: &[&str]| {
        let names = "[...this.querySelectorAll('tbody a[href^=\"/objects/\"]')].map(link => link.innerText)";
        browser.wait(&format!("{expected:?}"), || {
            (table.eval(names)? == json!(expected)).then_some(())
        });
    };
    lists(&["mars", "mercury", "neptune"]);
    table.find("link", "Moons").click();
    lists(&["mercury", "mars", "neptune"]);
    create(NS, "earth", 1);
    lists(&["mercury", "earth", "mars", "neptune"]);
    let filter = browser.find("searchbox", "Filter");
    filter.fill("ar");
    lists(&["earth", "mars"]);

    table.find("link", "mars").click();
    browser.find("region", "Details").shows("Planet");
    browser.back();
    lists(&["earth", "mars"]);
    filter.shows("ar");
    browser.back();
    lists(&["earth", "mars", "mercury", "neptune"]);

    browser.find("combobox", "Namespace").eval("this.focus()");
    browser.type_text("d");
    lists(&["pluto"]);
    rkubectl(cluster, NS, "delete crd planets.console.test");
}

pub fn secret(cluster: &Cluster) {
    const NS: &str = "console-secret";
    const PASSWORD: &str = "correct-horse";
    const TOKEN: &str = "battery-staple";
    let _namespace = cluster.namespace(NS);
    // `apply` also stores the values in an annotation.
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "database", "namespace": NS},
        "stringData": {"password": PASSWORD, "token": TOKEN},
    });
    cluster.apply(&secret.to_string());
    let console = start(cluster, &["-n", NS]);
    let browser = console.log_in();
    let values = || {
        let page = browser
            .eval("document.documentElement.outerHTML + document.querySelector('textarea')?.value");
        let page = page.as_str().expect("markup");
        let is_present =
            |value: &&str| page.contains(value) || page.contains(&STANDARD.encode(value));
        Vec::from_iter([PASSWORD, TOKEN].into_iter().filter(is_present))
    };
    let assert_masked = |expected: &str| {
        browser.main().shows(expected);
        assert!(values().is_empty(), "{} contains {:?}", browser.url(), values());
    };

    browser.find("link", "Timeline").click();
    assert_masked("secret/database");
    browser.find("link", "Secrets").click();
    assert_masked("Opaque");
    browser.main().find("link", "database").click();
    assert_masked("password");
    browser.find("button", "Reveal password").click();
    browser.main().shows(PASSWORD);
    assert_eq!(values(), [PASSWORD]);
    open_tab(&browser, "YAML");
    assert_masked("kind: Secret");

    browser.main().find("link", "Edit").click();
    let field = browser.find("textbox", "YAML");
    field.shows("password:");
    assert_masked("Show values");
    browser.find("button", "Show values").click();
    field.shows(&STANDARD.encode(PASSWORD));
    assert_eq!(values(), [PASSWORD, TOKEN]);
}
