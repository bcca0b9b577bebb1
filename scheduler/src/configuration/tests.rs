//! Tests of parsing a `KubeSchedulerConfiguration`.

use super::*;
use crate::scoring::{Resource, ScoringStrategy, Shape};

const HEAD: &str = "apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\n";

fn parsed(rest: &str) -> Configuration {
    read(&format!("{HEAD}{rest}")).unwrap_or_else(|error| panic!("{error}\n{rest}"))
}

fn error_of(rest: &str) -> String {
    read(&format!("{HEAD}{rest}")).expect_err(rest).to_string()
}

fn one(rest: &str) -> Profile {
    let config = parsed(&format!("profiles:\n- {}", rest.replace('\n', "\n  "))).config;
    assert_eq!(config.profiles.len(), 1);
    (*config.profiles[0]).clone()
}

/// The weights of the scoring plugins, by name.
fn weights(profile: &Profile) -> Vec<(&'static str, i64)> {
    let weights = profile.weights.as_deref().unwrap_or(WEIGHTS);
    let all = plugin::listed().into_iter().zip(weights);
    all.filter(|(plugin, _)| plugin.weight != 0).map(|(plugin, w)| (plugin.name, *w)).collect()
}

fn filters_off(profile: &Profile) -> Vec<&'static str> {
    let all = plugin::listed().into_iter().enumerate();
    all.filter(|(i, _)| profile.filters_off & (1 << i) != 0).map(|(_, p)| p.name).collect()
}

#[test]
fn empty_configuration_keeps_defaults() {
    let read = parsed("");
    assert_eq!(read.config.profiles, [Profile::shared_default()]);
    assert_eq!(read.config.tuning, Tuning::default());
    let named = one("schedulerName: default-scheduler");
    assert_eq!(named, Profile::default());
    let spelled = one(
        "pluginConfig: [{name: NodeResourcesFit, args: {scoringStrategy: {type: LeastAllocated, \
        resources: [{name: cpu, weight: 1}, {name: memory, weight: 1}]}}}]",
    );
    assert_eq!(spelled, Profile::default());
}

#[test]
fn most_allocated_profile_is_parsed() {
    let profile = one("schedulerName: packed
pluginConfig:
- name: NodeResourcesFit
  args:
    apiVersion: kubescheduler.config.k8s.io/v1
    kind: NodeResourcesFitArgs
    scoringStrategy:
      type: MostAllocated
      resources: [{name: cpu, weight: 3}, {name: example.com/gpu}]
plugins:
  score:
    disabled: [{name: '*'}]
    enabled: [{name: NodeResourcesFit, weight: 7}]");
    assert_eq!(&*profile.name, "packed");
    let resources = vec![(Resource::Cpu, 3), (Resource::of("example.com/gpu"), 1)];
    let strategy = ScoringStrategy { shape: Shape::MostAllocated, resources };
    assert_eq!(profile.scoring_strategy, Some(strategy));
    let counting: Vec<_> = weights(&profile).into_iter().filter(|(_, w)| *w != 0).collect();
    assert_eq!(counting, [("NodeResourcesFit", 7)]);
    assert_eq!(filters_off(&profile), [""; 0]);
}

#[test]
fn bin_packing_disables_spreading_scores_unless_configured() {
    let packed =
        "pluginConfig: [{name: NodeResourcesFit, args: {scoringStrategy: {type: MostAllocated}}}";
    let balance = |profile: &Profile, weight| {
        weights(profile).contains(&("NodeResourcesBalancedAllocation", weight))
    };
    let usual = one(&format!("{packed}]"));
    assert!(!usual.spreads_by_controller && balance(&usual, 0));
    let configured = one(&format!("{packed}, {{name: PodTopologySpread}}]"));
    assert!(configured.spreads_by_controller && balance(&configured, 0));
    let enabled =
        "plugins: {score: {enabled: [{name: NodeResourcesBalancedAllocation, weight: 2}]}}";
    let enabled = one(&format!("{packed}]\n{enabled}"));
    assert!(!enabled.spreads_by_controller && balance(&enabled, 2));
}

#[test]
fn extension_point_overrides_multi_point_and_enabled_overrides_disabled() {
    let profile = one("plugins:
  multiPoint:
    disabled: [{name: '*'}]
    enabled: [{name: NodeAffinity}, {name: PodTopologySpread, weight: 9}]
  filter:
    enabled: [{name: NodePorts}]
  score:
    disabled: [{name: NodeAffinity}]
    enabled: [{name: TaintToleration, weight: 4}]");
    let counting: Vec<_> = weights(&profile).into_iter().filter(|(_, w)| *w != 0).collect();
    let spread = ("PodTopologySpread", 9);
    assert_eq!(counting, [("TaintToleration", 4), spread, spread], "ControllerSpread goes with it");
    let off = [
        "NodeUnschedulable",
        "TaintToleration",
        "NodeResourcesFit",
        "InterPodAffinity",
        "VolumeRestrictions",
        "NodeVolumeLimits",
        "VolumeZone",
        "VolumeBinding",
        "DynamicResources",
    ];
    assert_eq!(filters_off(&profile), off);
    assert!(!profile.preempts);
    let again = one("plugins: {multiPoint: {enabled: [{name: NodeAffinity}]}}");
    assert!(weights(&again).contains(&("NodeAffinity", 1)), "without a weight it counts 1");
    assert!(again.preempts);
}

#[test]
fn multiple_profiles_and_global_settings_are_parsed() {
    let read = parsed(
        "percentageOfNodesToScore: 30
podMaxBackoffSeconds: 60
parallelism: 8
leaderElection: {leaderElect: false}
profiles:
- schedulerName: default-scheduler
- schedulerName: no-scoring
  percentageOfNodesToScore: 0
  plugins: {preScore: {disabled: [{name: '*'}]}, score: {disabled: [{name: '*'}]}}
- schedulerName: thorough
  percentageOfNodesToScore: 100",
    );
    let profiles = &read.config.profiles;
    let percents: Vec<_> = profiles.iter().map(|p| p.percentage_of_nodes_to_score).collect();
    assert_eq!(percents, [None, None, Some(100)]);
    assert_eq!(read.config.tuning.percentage_of_nodes_to_score, 30);
    assert_eq!(read.config.backoff.longest, Duration::from_secs(60));
    assert!(weights(&profiles[1]).iter().all(|(_, weight)| *weight == 0));
    let idle = ["leaderElection", "parallelism", "profiles[1].plugins.preScore"];
    assert_eq!(read.without_effect, idle);
}

#[test]
fn plugin_arguments_are_parsed() {
    let profile = one("pluginConfig:
- name: InterPodAffinity
  args: {hardPodAffinityWeight: 50}
- name: NodeAffinity
  args:
    addedAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        nodeSelectorTerms: [{matchExpressions: [{key: pool, operator: In, values: [batch]}]}]
- name: PodTopologySpread
  args:
    defaultingType: List
    defaultConstraints: [{maxSkew: 1, topologyKey: zone, whenUnsatisfiable: ScheduleAnyway}]
- name: NodeResourcesFit
  args:
    ignoredResourceGroups: [example.com]
    scoringStrategy:
      type: RequestedToCapacityRatio
      requestedToCapacityRatio: {shape: [{utilization: 0, score: 0}, {utilization: 100, score: 10}]}
- name: NodeResourcesBalancedAllocation
  args: {resources: [{name: cpu}, {name: memory}, {name: example.com/gpu}]}
- name: VolumeBinding
  args: {bindTimeoutSeconds: 60}");
    assert_eq!(profile.hard_pod_affinity_weight, 50);
    assert_eq!(profile.added_required_nodes.as_ref().map(Vec::len), Some(1));
    assert_eq!((profile.default_constraints.len(), profile.spreads_by_controller), (1, false));
    assert!(profile.ignores_resource("example.com/gpu") && !profile.ignores_resource("cpu"));
    let shape = Shape::RequestedToCapacityRatio(vec![(0, 0), (10_000, 10_000)]);
    assert_eq!(profile.scoring_strategy.map(|s| s.shape), Some(shape));
    assert_eq!(profile.balanced_resources.map(|r| r.len()), Some(3));
    assert_eq!(profile.bind_timeout, Duration::from_secs(60));
}

#[test]
fn errors_name_the_line_the_field_and_the_valid_values() {
    for (text, line, parts) in [
        ("extenders: [{urlPrefix: x}]", 3, ["extenders", "not supported"]),
        ("profile: []", 3, ["profile", "supported fields: apiVersion"]),
        (
            "profiles:\n- plugins:\n    score:\n      enabled:\n      - name: Mine",
            7,
            [
                "profiles[0].plugins.score.enabled[0].name",
                "available plugins: DefaultPreemption, DynamicResources, ImageLocality, InterPodAffinity",
            ],
        ),
        (
            "profiles:\n- plugins: {score: {enabled: [{name: NodePorts}]}}",
            4,
            ["\"NodePorts\"", "does not implement score"],
        ),
        ("profiles:\n- plugins: {scores: {}}", 4, ["plugins.scores", "multiPoint"]),
        (
            "profiles:\n- schedulerName: a\n- schedulerName: a",
            5,
            ["profiles[1].schedulerName", "another"],
        ),
        ("profiles:\n- schedulerName: a\n- {}", 5, ["profiles[1].schedulerName", "Required"]),
        (
            "profiles:\n- pluginConfig:\n  - name: NodeResourcesFit\n    args: {scoringStrategy: {type: Most}}",
            6,
            ["scoringStrategy.type", "MostAllocated"],
        ),
        (
            "profiles:\n- pluginConfig:\n  - name: NodeAffinity\n    args:\n      addedAffinity: {required: {}}",
            7,
            ["args.addedAffinity", "unknown field"],
        ),
        (
            "profiles:\n- pluginConfig:\n  - name: PodTopologySpread\n    args:\n      defaultingType: List\n      \
          defaultConstraints: [{maxSkew: 0, topologyKey: a, whenUnsatisfiable: ScheduleAnyway}]",
            8,
            ["defaultConstraints[0].maxSkew", "greater than zero"],
        ),
        ("percentageOfNodesToScore: 101", 3, ["percentageOfNodesToScore", "from 0 to 100"]),
        (
            "podMaxBackoffSeconds: 1\npodInitialBackoffSeconds: 5",
            3,
            ["podMaxBackoffSeconds", "less"],
        ),
        ("parallelism: 1\nparallelism: 2", 4, ["parallelism", "already set"]),
    ] {
        let why = error_of(text);
        assert!(why.starts_with(&format!("line {line}: ")), "{why}");
        assert!(parts.iter().all(|part| why.contains(part)), "{why}");
    }
    let old = HEAD.replace("/v1", "/v1beta3");
    let why = read(&old).unwrap_err().to_string();
    assert!(why.contains("must be kubescheduler.config.k8s.io/v1"), "{why}");
    assert!(read("").unwrap_err().to_string().contains("expected a KubeSchedulerConfiguration"));
}

#[test]
fn json_and_a_windows_file_are_read() {
    let json = r#"{"apiVersion": "kubescheduler.config.k8s.io/v1", "kind": "KubeSchedulerConfiguration",
        "profiles": [{"schedulerName": "a"}]}"#;
    assert_eq!(&*read(json).unwrap().config.profiles[0].name, "a");
    let windows = format!("\u{feff}{HEAD}profiles: [{{schedulerName: a}}]\n").replace('\n', "\r\n");
    assert_eq!(&*read(&windows).unwrap().config.profiles[0].name, "a");
}
