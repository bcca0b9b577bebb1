//! Admission policies and match conditions, compiled once and evaluated per request. The caller matches resources,
//! looks up parameters and applies patches.

use super::admission::{Declared, Names};
use rkube_cel::authz::{AccessChecker, AccessRequest, authorizer, request_resource};
use rkube_cel::{
    Activation, Budget, EvalError, Evaluated, LazyFields, MATCH_CONDITIONS_BUDGET, PER_CALL_LIMIT,
    Program, RUNTIME_BUDGET, Type, Value,
};
use serde_json::Value as Json;
use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;

/// The maximum size of a `messageExpression` result, in bytes.
const MAX_MESSAGE_LEN: usize = 5 * 1024;
const OUT_OF_BUDGET: &str =
    "validation failed due to running out of cost budget, no further validation rules will be run";

/// The variables of one admission request.
#[derive(Clone)]
pub struct Input {
    /// The new object; null on delete.
    pub object: Value,
    /// The stored object; null on create.
    pub old: Value,
    /// The admission request, without the objects.
    pub request: Value,
    /// The parameter object, or null.
    pub params: Value,
    /// The Namespace object, or null.
    pub namespace: Value,
    /// Implements `authorizer`.
    pub decide: Arc<dyn AccessChecker>,
    /// The attributes of `authorizer.requestResource`.
    pub resource: AccessRequest,
}

/// A policy's variables for one input. Each is evaluated once, on first use.
struct Variables<'a> {
    input: &'a Input,
    programs: &'a [Declared],
    known: RefCell<HashMap<String, Evaluated>>,
}

impl<'a> Variables<'a> {
    fn new(input: &'a Input, programs: &'a [Declared]) -> Self {
        Variables { input, programs, known: RefCell::default() }
    }

    fn activation(&self) -> Activation<'_> {
        let input = self.input;
        let decide = || Arc::clone(&input.decide);
        Activation::default()
            .with("object", input.object.clone())
            .with("oldObject", input.old.clone())
            .with("request", input.request.clone())
            .with("params", input.params.clone())
            .with("namespaceObject", input.namespace.clone())
            .with("authorizer", authorizer(decide()))
            .with("authorizer.requestResource", request_resource(decide(), input.resource.clone()))
            .with_lazy("variables", self)
    }

    /// Evaluates a program within both the per-call limit and the request's budget.
    fn run(&self, program: &Program, budget: &mut Budget) -> Result<Value, Failure> {
        let mut call = Budget::new(PER_CALL_LIMIT.min(budget.remaining()));
        let given = call.remaining();
        let result = program.evaluate(&self.activation(), &mut call);
        let fits = budget.charge(given - call.remaining()).is_ok();
        match result {
            Err(EvalError::CostLimit) if given < PER_CALL_LIMIT => Err(Failure::out_of_budget()),
            Err(error) => Err(Failure {
                message: format!("expression '{}' resulted in error: {error}", program.source),
                exhausted: matches!(error, EvalError::CostLimit),
            }),
            Ok(_) if !fits => Err(Failure::out_of_budget()),
            Ok(value) => Ok(value),
        }
    }
}

impl LazyFields for Variables<'_> {
    fn field(&self, name: &str, budget: &mut Budget) -> Evaluated {
        if let Some(known) = self.known.borrow().get(name) {
            return known.clone();
        }
        let found = self.programs.iter().find(|(n, _)| n == name);
        let made = match found {
            None => Err(format!("no such key: {name}").into()),
            Some((_, Err(why))) => {
                Err(format!("composited variable \"{name}\" fails to compile: {why}").into())
            }
            Some((_, Ok(program))) => {
                program.evaluate(&self.activation(), budget).map_err(|error| match error {
                    EvalError::CostLimit => error,
                    why => {
                        format!("composited variable \"{name}\" fails to evaluate: {why}").into()
                    }
                })
            }
        };
        self.known.borrow_mut().insert(name.into(), made.clone());
        made
    }
}

/// A failed evaluation.
struct Failure {
    message: String,
    /// A cost limit was exceeded, so no further expression is evaluated.
    exhausted: bool,
}

impl Failure {
    fn out_of_budget() -> Self {
        Failure { message: OUT_OF_BUDGET.into(), exhausted: true }
    }
}

fn text<'j>(json: &'j Json, key: &str) -> &'j str {
    json[key].as_str().unwrap_or_default()
}

fn pairs(list: &Json) -> Vec<(String, String)> {
    let list = list.as_array().into_iter().flatten();
    list.map(|item| (text(item, "name").into(), text(item, "expression").into())).collect()
}

/// The `matchConditions` of a webhook or policy.
pub struct Conditions(Vec<Declared>);

impl Conditions {
    /// Compiles the match conditions of a webhook, given as name and expression.
    pub fn of_webhook(conditions: &[(String, String)]) -> Self {
        Self::new(conditions, &webhook_names())
    }

    fn new(conditions: &[(String, String)], names: &Names) -> Self {
        let compile = |(name, expression): &(String, String)| {
            (name.clone(), names.compile(expression, &[Type::Bool]))
        };
        Conditions(conditions.iter().map(compile).collect())
    }

    /// Whether all conditions are true. A false condition takes precedence over errors in others.
    ///
    /// # Errors
    /// If a condition fails to evaluate and none is false.
    pub fn matches(&self, input: &Input) -> Result<bool, String> {
        let variables = Variables::new(input, &[]);
        let mut budget = Budget::new(MATCH_CONDITIONS_BUDGET);
        let mut errors = Vec::new();
        for (_, program) in &self.0 {
            match program.as_ref().map(|p| variables.run(p, &mut budget)) {
                Err(why) => errors.push(why.clone()),
                Ok(Ok(Value::Bool(true))) => {}
                Ok(Ok(_)) => return Ok(false),
                Ok(Err(failure)) => {
                    errors.push(failure.message);
                    if failure.exhausted {
                        break;
                    }
                }
            }
        }
        match errors.len() {
            0 => Ok(true),
            1 => Err(errors.remove(0)),
            _ => Err(format!("[{}]", errors.join(", "))),
        }
    }
}

/// The variables available to a webhook's match conditions.
pub fn webhook_names() -> Names {
    Names { without_namespace: true, ..Names::default() }
}

/// The variables available to a policy's expressions, before `spec.variables` are declared.
pub fn policy_names(spec: &Json) -> Names {
    Names { params: spec["paramKind"].is_object().then_some(Type::Dyn), ..Names::default() }
}

/// The spec of a ValidatingAdmissionPolicy, compiled.
pub struct Validating {
    conditions: Conditions,
    variables: Vec<Declared>,
    validations: Vec<Validation>,
    annotations: Vec<Declared>,
    fails_open: bool,
}

struct Validation {
    expression: String,
    program: Result<Program, String>,
    message: String,
    message_program: Option<Program>,
    reason: String,
}

/// The reason why a policy denies a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denial {
    /// The message for the client.
    pub message: String,
    /// The status reason; empty for the default.
    pub reason: String,
    /// Denies regardless of the binding's `validationActions`.
    pub always: bool,
}

impl Validating {
    /// Compiles a validated spec.
    pub fn parse(spec: &Json) -> Self {
        let mut names = policy_names(spec);
        let conditions = Conditions::new(&pairs(&spec["matchConditions"]), &names);
        let variables = names.declare(&pairs(&spec["variables"]));
        let validations = spec["validations"].as_array().into_iter().flatten();
        let annotations = spec["auditAnnotations"].as_array().into_iter().flatten();
        let wanted = [Type::String, Type::Null];
        Validating {
            validations: validations.map(|v| Validation::parse(v, &names)).collect(),
            annotations: annotations
                .map(|a| {
                    (text(a, "key").into(), names.compile(text(a, "valueExpression"), &wanted))
                })
                .collect(),
            conditions,
            variables,
            fails_open: text(spec, "failurePolicy") == "Ignore",
        }
    }

    /// Evaluates the policy and returns all denials.
    pub fn evaluate(&self, input: &Input) -> Vec<Denial> {
        let failed = |message: String| {
            if self.fails_open {
                Vec::new()
            } else {
                vec![Denial { message, reason: String::new(), always: false }]
            }
        };
        match self.conditions.matches(input) {
            Ok(true) => {}
            Ok(false) => return Vec::new(),
            Err(why) => return failed(why),
        }
        let variables = Variables::new(input, &self.variables);
        let mut budget = Budget::new(RUNTIME_BUDGET);
        let mut denials = Vec::new();
        for validation in &self.validations {
            let result = match &validation.program {
                Ok(program) => variables.run(program, &mut budget),
                Err(why) => Err(Failure { message: why.clone(), exhausted: false }),
            };
            match result {
                Ok(Value::Bool(true)) => {}
                Ok(_) => denials.push(validation.denial(&variables, &mut budget)),
                Err(failure) => {
                    denials.extend(failed(failure.message));
                    if failure.exhausted {
                        return denials;
                    }
                }
            }
        }
        self.annotate(&variables, &mut budget, &mut denials);
        denials
    }

    /// Evaluates the audit annotations, only to detect failures: the values are discarded.
    fn annotate(&self, variables: &Variables<'_>, budget: &mut Budget, denials: &mut Vec<Denial>) {
        for (_, program) in &self.annotations {
            let failure = match program {
                Ok(program) => variables.run(program, budget).err().map(|f| f.message),
                Err(why) => Some(why.clone()),
            };
            if let Some(message) = failure
                && !self.fails_open
            {
                denials.push(Denial { message, reason: String::new(), always: true });
            }
        }
    }
}

impl Validation {
    fn parse(validation: &Json, names: &Names) -> Self {
        let message = Some(text(validation, "messageExpression")).filter(|m| !m.is_empty());
        Validation {
            expression: text(validation, "expression").trim().into(),
            program: names.compile(text(validation, "expression"), &[Type::Bool]),
            message: text(validation, "message").trim().into(),
            message_program: message.and_then(|m| names.compile(m, &[Type::String]).ok()),
            reason: text(validation, "reason").into(),
        }
    }

    fn denial(&self, variables: &Variables<'_>, budget: &mut Budget) -> Denial {
        let made = self.message_program.as_ref().and_then(|p| variables.run(p, budget).ok());
        let made = match &made {
            Some(Value::String(text)) => text.trim(),
            _ => "",
        };
        let usable = !made.is_empty() && made.len() <= MAX_MESSAGE_LEN && !made.contains('\n');
        let message = match (usable, self.message.is_empty()) {
            (true, _) => made.to_owned(),
            (false, false) => self.message.clone(),
            (false, true) => format!("failed expression: {}", self.expression),
        };
        Denial { message, reason: self.reason.clone(), always: false }
    }
}

/// The spec of a MutatingAdmissionPolicy, compiled.
pub struct Mutating {
    conditions: Conditions,
    variables: Vec<Declared>,
    mutations: Vec<Mutation>,
    /// `failurePolicy` is `Ignore`.
    pub fails_open: bool,
    /// `reinvocationPolicy` is `IfNeeded`.
    pub reinvocable: bool,
}

struct Mutation {
    program: Result<Program, String>,
}

/// The result of a mutation.
#[derive(Clone, Debug, PartialEq)]
pub enum Patch {
    /// An apply configuration.
    Apply(Json),
    /// A JSON Patch.
    Operations(Json),
}

impl Mutating {
    /// Compiles a validated spec.
    pub fn parse(spec: &Json) -> Self {
        let mut names = policy_names(spec);
        let conditions = Conditions::new(&pairs(&spec["matchConditions"]), &names);
        let variables = names.declare(&pairs(&spec["variables"]));
        names.constructors = true;
        let mutations = spec["mutations"].as_array().into_iter().flatten();
        Mutating {
            mutations: mutations
                .map(|m| Mutation { program: compile_mutation(&names, m) })
                .collect(),
            conditions,
            variables,
            fails_open: text(spec, "failurePolicy") == "Ignore",
            reinvocable: text(spec, "reinvocationPolicy") == "IfNeeded",
        }
    }

    /// Whether the match conditions select the request.
    ///
    /// # Errors
    /// If a condition fails to evaluate.
    pub fn matches(&self, input: &Input) -> Result<bool, String> {
        self.conditions.matches(input)
    }

    /// The number of mutations.
    pub fn len(&self) -> usize {
        self.mutations.len()
    }

    pub fn is_empty(&self) -> bool {
        self.mutations.is_empty()
    }

    /// Evaluates the mutation at `index`.
    ///
    /// # Errors
    /// If it fails to compile or evaluate, or its result is not a patch.
    pub fn patch(&self, index: usize, input: &Input) -> Result<Patch, String> {
        let variables = Variables::new(input, &self.variables);
        let program = self.mutations[index].program.as_ref().map_err(Clone::clone)?;
        let mut budget = Budget::new(RUNTIME_BUDGET);
        let value = variables.run(program, &mut budget).map_err(|f| f.message)?;
        let json = value.to_json().ok_or("the result has no JSON form")?;
        match &value {
            Value::Object(object) => {
                check_names(&object.name, &value)?;
                Ok(Patch::Apply(json))
            }
            _ => Ok(Patch::Operations(json)),
        }
    }
}

/// Compiles the expression of a mutation.
///
/// # Errors
/// The detail for an `Invalid value` field error.
pub fn compile_mutation(names: &Names, mutation: &Json) -> Result<Program, String> {
    match text(mutation, "patchType") {
        "ApplyConfiguration" => {
            let expression = text(&mutation["applyConfiguration"], "expression");
            names.compile(expression, &[Type::object("Object")])
        }
        _ => {
            let expression = text(&mutation["jsonPatch"], "expression");
            let operations = Type::list(Type::object("JSONPatch"));
            names.compile(expression, &[operations, Type::list(Type::Dyn)])
        }
    }
}

/// Checks that each nested object's type name matches its field path: `spec` must be an `Object.spec`.
fn check_names(expected: &str, value: &Value) -> Result<(), String> {
    let Value::Object(object) = value else { return Ok(()) };
    if &*object.name != expected {
        let name = &object.name;
        return Err(format!(
            "unexpected type name \"{name}\", expected \"{expected}\", which matches field name path from root Object type"
        ));
    }
    for (field, value) in &object.fields {
        let below = format!("{expected}.{field}");
        match value {
            Value::List(list) => {
                list.items.iter().try_for_each(|item| check_names(&below, item))?;
            }
            Value::Map(map) => map.values().try_for_each(|item| check_names(&below, item))?,
            other => check_names(&below, other)?,
        }
    }
    Ok(())
}
