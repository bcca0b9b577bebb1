//! Services with a schedule.

use super::*;

const NIGHTLY: &str = "x-rkube: {schedule: '0 3 * * *', timezone: Europe/Berlin}";

#[test]
fn scheduled_service_is_a_cron_job_whose_runs_do_not_overlap() {
    for (restart, retries) in [("'no'", 0), ("always", 0), ("'on-failure:2'", 2), ("on-failure", 6)]
    {
        let plan = planned(&web(&format!("{NIGHTLY}, restart: {restart}")));
        let spec = &workload(&plan, "web")["spec"];
        assert_eq!(
            [&spec["schedule"], &spec["timeZone"], &spec["concurrencyPolicy"]],
            ["0 3 * * *", "Europe/Berlin", "Forbid"]
        );
        assert_eq!(spec["jobTemplate"]["spec"]["backoffLimit"], retries, "{restart}");
        assert_eq!(plan.warnings.len(), usize::from(restart == "always"), "{restart}");
    }
    let hash_of = |keys: &str| hash(&planned(&web(keys)), "web").to_owned();
    assert_ne!(hash_of(NIGHTLY), hash_of(&NIGHTLY.replace("0 3", "0 4")));
    assert_ne!(hash_of(NIGHTLY), hash_of(&NIGHTLY.replace("Berlin", "London")));
}

#[test]
fn what_a_scheduled_service_cannot_do_is_rejected() {
    let waiting =
        "  app: {image: a, depends_on: {web: {condition: service_completed_successfully}}}";
    for (file, part) in [
        (web("x-rkube: {schedule: ''}"), "expected five fields"),
        (web("x-rkube: {schedule: '0 0 3 * * *'}"), "expected five fields"),
        (web(&NIGHTLY.replace("Berlin", "Bonn")), "name of a time zone"),
        (web("x-rkube: {timezone: UTC}"), "`schedule` is missing"),
        (web(&format!("{NIGHTLY}, ports: ['80:80']")), "cannot have `ports`"),
        (web(&format!("{NIGHTLY}, scale: 2")), "one replica"),
        (web(NIGHTLY) + waiting, "nothing can wait for it"),
        (
            web(NIGHTLY) + "  app: {image: a, network_mode: 'service:web'}",
            "cannot share its network",
        ),
    ] {
        assert!(rejections(&file).concat().contains(part), "{file}: {:?}", rejections(&file));
    }
}
