//! The commands `create poddisruptionbudget`, `priorityclass`, `quota` and `namespace`.

use crate::cmd::create::make::{CreateFlags, create_from_flags};
use rkube_api::selector::{LabelSelector, Operator};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use serde_json::{Map, Value, json};

#[derive(clap::Args, Debug)]
pub struct BudgetArgs {
    /// Name of the object to create
    name: String,
    /// Label selector of the pods to protect
    #[arg(long, default_value = "", hide_default_value = true)]
    selector: String,
    /// Number or percentage of pods that must remain available
    #[arg(long, default_value = "", hide_default_value = true)]
    min_available: String,
    /// Number or percentage of pods that may be unavailable
    #[arg(long, default_value = "", hide_default_value = true)]
    max_unavailable: String,
    #[command(flatten)]
    flags: CreateFlags,
}

#[derive(clap::Args, Debug)]
pub struct PriorityClassArgs {
    /// Name of the object to create
    name: String,
    /// Priority value
    #[arg(long, required = true, allow_negative_numbers = true)]
    value: i32,
    /// Use this class for pods that specify none
    #[arg(long)]
    global_default: bool,
    /// Description of when to use the class
    #[arg(long, default_value = "", hide_default_value = true)]
    description: String,
    /// Preemption policy: PreemptLowerPriority or Never
    #[arg(long, default_value = "PreemptLowerPriority")]
    preemption_policy: String,
    #[command(flatten)]
    flags: CreateFlags,
}

#[derive(clap::Args, Debug)]
pub struct QuotaArgs {
    /// Name of the object to create
    name: String,
    /// Hard limits as RESOURCE=AMOUNT, comma-separated
    #[arg(long, default_value = "", hide_default_value = true)]
    hard: String,
    /// Quota scopes, comma-separated
    #[arg(long, default_value = "", hide_default_value = true)]
    scopes: String,
    #[command(flatten)]
    flags: CreateFlags,
}

pub async fn budget(ctx: &Context, args: &BudgetArgs) -> Result<()> {
    create_from_flags(ctx, &args.flags, "poddisruptionbudgets", budget_object(args)?).await
}

fn budget_object(args: &BudgetArgs) -> Result<Value> {
    if args.selector.is_empty() {
        return Err(Error::msg("a selector must be specified"));
    }
    let (field, amount) = match (args.min_available.as_str(), args.max_unavailable.as_str()) {
        ("", "") => {
            return Err(Error::msg("one of min-available or max-unavailable must be specified"));
        }
        (min, "") => ("minAvailable", min),
        ("", max) => ("maxUnavailable", max),
        _ => {
            return Err(Error::msg("min-available and max-unavailable cannot be both specified"));
        }
    };
    let is_number = !amount.is_empty() && amount.bytes().all(|b| b.is_ascii_digit());
    if !is_number && rkube_api::percent::parse(amount).is_none() {
        return Err(Error::msg(format!(
            "invalid format specified for {}",
            if field == "minAvailable" { "min-available" } else { "max-unavailable" }
        )));
    }
    let amount = amount.parse::<i32>().map_or_else(|_| json!(amount), |n| json!(n));
    Ok(
        json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": args.name},
        "spec": {"selector": selector_value(&args.selector)?, field: amount},
        "status": {"disruptionsAllowed": 0, "currentHealthy": 0, "desiredHealthy": 0, "expectedPods": 0}}),
    )
}

/// Converts a selector string to a `LabelSelector` object.
pub fn selector_value(text: &str) -> Result<Value> {
    let selector = LabelSelector::parse(text).map_err(|e| Error::msg(e.to_string()))?;
    let mut labels = Map::new();
    let mut expressions = Vec::new();
    for r in selector.requirements() {
        let values: Vec<&String> = r.values.iter().collect();
        let operator = match (&r.operator, values.as_slice()) {
            (Operator::Equals | Operator::DoubleEquals, [value]) => {
                labels.insert(r.key.clone(), (*value).clone().into());
                continue;
            }
            (Operator::Equals | Operator::DoubleEquals | Operator::In, _) => "In",
            (Operator::NotIn, _) => "NotIn",
            (Operator::Exists, _) => "Exists",
            (Operator::DoesNotExist, _) => "DoesNotExist",
            (operator, _) => {
                let sign = match operator {
                    Operator::NotEquals => "!=",
                    Operator::GreaterThan => "gt",
                    _ => "lt",
                };
                return Err(Error::msg(format!("{sign:?} is not a valid label selector operator")));
            }
        };
        let mut e = json!({"key": r.key, "operator": operator});
        if !values.is_empty() {
            e["values"] = json!(values);
        }
        expressions.push(e);
    }
    let mut value = json!({});
    if !labels.is_empty() {
        value["matchLabels"] = labels.into();
    }
    if !expressions.is_empty() {
        value["matchExpressions"] = expressions.into();
    }
    Ok(value)
}

pub async fn priority_class(ctx: &Context, args: &PriorityClassArgs) -> Result<()> {
    let mut object = json!({"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass",
        "metadata": {"name": args.name}, "value": args.value, "preemptionPolicy": args.preemption_policy});
    if args.global_default {
        object["globalDefault"] = true.into();
    }
    if !args.description.is_empty() {
        object["description"] = args.description.clone().into();
    }
    create_from_flags(ctx, &args.flags, "priorityclass", object).await
}

pub async fn quota(ctx: &Context, args: &QuotaArgs) -> Result<()> {
    let mut hard = Map::new();
    for pair in args.hard.split(',').filter(|p| !p.is_empty()) {
        let (name, amount) = pair.split_once('=').ok_or_else(|| {
            Error::msg(format!("Invalid argument syntax {pair}, expected <resource>=<value>"))
        })?;
        let amount =
            rkube_api::quantity::canonical(amount).map_err(|e| Error::msg(e.to_string()))?;
        hard.insert(name.into(), amount.into());
    }
    let mut spec = json!({});
    if !hard.is_empty() {
        spec["hard"] = hard.into();
    }
    let scopes: Vec<&str> = args.scopes.split(',').filter(|s| !s.is_empty()).collect();
    if !scopes.is_empty() {
        spec["scopes"] = json!(scopes);
    }
    let object = json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": args.name},
        "spec": spec, "status": {}});
    create_from_flags(ctx, &args.flags, "quota", object).await
}

pub async fn namespace(ctx: &Context, name: &str, flags: &CreateFlags) -> Result<()> {
    let object = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}, "spec": {}, "status": {}});
    create_from_flags(ctx, flags, "", object).await
}
