//! Executes a parsed template against an object.

use super::GoTemplate;
use super::functions::{self, show, truth};
use super::parse::{Node, Operand, Pipeline};
use serde_json::Value;

/// The depth of templates and blocks from which no further template is included, since one may include itself.
const MAX_DEPTH: usize = 300;

pub fn run(template: &GoTemplate, data: &Value) -> Result<String, String> {
    let mut run = Run {
        defined: &template.defined,
        root: data.clone(),
        variables: Vec::new(),
        out: String::new(),
        strict: template.strict,
        calls_maps: template.calls_maps,
        depth: 0,
    };
    run.variables.push((String::new(), data.clone()));
    run.nodes(&template.nodes, data)?;
    Ok(run.out)
}

struct Run<'a> {
    defined: &'a [(String, Vec<Node>)],
    root: Value,
    variables: Vec<(String, Value)>,
    out: String,
    strict: bool,
    calls_maps: bool,
    depth: usize,
}

/// How to continue after a node.
#[derive(PartialEq)]
enum Flow {
    Next,
    Break,
    Continue,
}

impl Run<'_> {
    fn nodes(&mut self, nodes: &[Node], dot: &Value) -> Result<Flow, String> {
        for node in nodes {
            self.depth += 1;
            let flow = self.node(node, dot)?;
            self.depth -= 1;
            if flow != Flow::Next {
                return Ok(flow);
            }
        }
        Ok(Flow::Next)
    }

    fn node(&mut self, node: &Node, dot: &Value) -> Result<Flow, String> {
        match node {
            Node::Text(text) => self.out.push_str(text),
            Node::Print(pipeline) => {
                let value = self.pipeline(pipeline, dot)?;
                if pipeline.variables.is_empty() {
                    self.out.push_str(&show(&value));
                }
            }
            Node::If(pipeline, then, otherwise) => {
                return self.scoped(|run| {
                    let branch =
                        if truth(&run.pipeline(pipeline, dot)?) { then } else { otherwise };
                    run.nodes(branch, dot)
                });
            }
            Node::With(pipeline, then, otherwise) => {
                return self.scoped(|run| {
                    let value = run.pipeline(pipeline, dot)?;
                    if truth(&value) { run.nodes(then, &value) } else { run.nodes(otherwise, dot) }
                });
            }
            Node::Range(pipeline, body, otherwise) => {
                return self.scoped(|run| run.range(pipeline, body, otherwise, dot));
            }
            Node::Template(name, pipeline) => self.template(name, pipeline.as_ref(), dot)?,
            Node::Break => return Ok(Flow::Break),
            Node::Continue => return Ok(Flow::Continue),
        }
        Ok(Flow::Next)
    }

    /// Runs `work` in a new variable scope.
    fn scoped<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let depth = self.variables.len();
        let result = work(self);
        self.variables.truncate(depth);
        result
    }

    fn range(
        &mut self,
        pipeline: &Pipeline,
        body: &[Node],
        otherwise: &[Node],
        dot: &Value,
    ) -> Result<Flow, String> {
        let value = self.commands(pipeline, dot)?;
        let entries: Vec<(Value, Value)> = match value {
            Value::Array(items) => {
                items.into_iter().enumerate().map(|(i, v)| (i.into(), v)).collect()
            }
            Value::Object(map) => {
                let mut pairs: Vec<_> = map.into_iter().collect();
                pairs.sort_by(|a, b| a.0.cmp(&b.0));
                pairs.into_iter().map(|(k, v)| (k.into(), v)).collect()
            }
            Value::Null => Vec::new(),
            other => {
                return Err(at(pipeline, &format!("range can't iterate over {}", show(&other))));
            }
        };
        if entries.is_empty() {
            return self.nodes(otherwise, dot);
        }
        for (key, item) in entries {
            let flow = self.scoped(|run| {
                match pipeline.variables.as_slice() {
                    [one] => run.variables.push((one.clone(), item.clone())),
                    [k, v] => run.variables.extend([(k.clone(), key), (v.clone(), item.clone())]),
                    _ => {}
                }
                run.nodes(body, &item)
            })?;
            if flow == Flow::Break {
                break;
            }
        }
        Ok(Flow::Next)
    }

    fn template(
        &mut self,
        name: &str,
        pipeline: Option<&Pipeline>,
        dot: &Value,
    ) -> Result<(), String> {
        let found = self.defined.iter().rev().find(|(n, _)| n == name);
        let (_, body) =
            found.ok_or_else(|| format!("template: output: template {name:?} not defined"))?;
        let value = match pipeline {
            Some(pipeline) => self.pipeline(pipeline, dot)?,
            None => Value::Null,
        };
        if self.depth > MAX_DEPTH {
            return Err(format!(
                "template: output: template {name:?} exceeds the maximum template depth"
            ));
        }
        let outer = std::mem::replace(&mut self.variables, vec![(String::new(), value.clone())]);
        let result = self.nodes(body, &value);
        self.variables = outer;
        result.map(|_| ())
    }

    fn pipeline(&mut self, pipeline: &Pipeline, dot: &Value) -> Result<Value, String> {
        let value = self.commands(pipeline, dot)?;
        for name in &pipeline.variables {
            let known = self.variables.iter_mut().rev().find(|(n, _)| n == name);
            match known {
                Some((_, old)) if pipeline.assigns => *old = value.clone(),
                None if pipeline.assigns => {
                    return Err(at(pipeline, &format!("undefined variable \"${name}\"")));
                }
                _ => self.variables.push((name.clone(), value.clone())),
            }
        }
        Ok(value)
    }

    fn commands(&mut self, pipeline: &Pipeline, dot: &Value) -> Result<Value, String> {
        let mut last: Option<Value> = None;
        for command in &pipeline.commands {
            last = Some(self.command(pipeline, command, last, dot)?);
        }
        Ok(last.unwrap_or(Value::Null))
    }

    fn command(
        &mut self,
        pipeline: &Pipeline,
        command: &[Operand],
        piped: Option<Value>,
        dot: &Value,
    ) -> Result<Value, String> {
        let Operand::Function(name) = &command[0] else {
            if let [method, Operand::Literal(Value::String(key))] = command
                && self.calls_maps
                && let Value::Object(map) = self.operand(pipeline, method, dot)?
            {
                return Ok(map.get(key).cloned().unwrap_or_else(|| "".into()));
            }
            if command.len() > 1 || piped.is_some() {
                return Err(at(pipeline, "can't give argument to non-function"));
            }
            return self.operand(pipeline, &command[0], dot);
        };
        let mut arguments = Vec::new();
        for operand in &command[1..] {
            let value = self.operand(pipeline, operand, dot)?;
            // `and` and `or` short-circuit.
            let decided = (name == "and" && !truth(&value)) || (name == "or" && truth(&value));
            arguments.push(value);
            if decided {
                return functions::call(name, &arguments).map_err(|e| at(pipeline, &e));
            }
        }
        arguments.extend(piped);
        functions::call(name, &arguments)
            .map_err(|e| at(pipeline, &format!("error calling {name}: {e}")))
    }

    fn operand(
        &mut self,
        pipeline: &Pipeline,
        operand: &Operand,
        dot: &Value,
    ) -> Result<Value, String> {
        match operand {
            Operand::Literal(value) => Ok(value.clone()),
            Operand::Nil => Ok(Value::Null),
            Operand::Dot => Ok(dot.clone()),
            Operand::Field(path) => self.fields(pipeline, dot, path),
            Operand::Variable(name, path) => {
                let found =
                    self.variables.iter().rev().find(|(n, _)| n == name).map(|(_, v)| v.clone());
                let value = match found {
                    Some(value) => value,
                    None if name.is_empty() => self.root.clone(),
                    None => return Err(at(pipeline, &format!("undefined variable \"${name}\""))),
                };
                self.fields(pipeline, &value, path)
            }
            Operand::Paren(inner, path) => {
                let value = self.pipeline(inner, dot)?;
                self.fields(pipeline, &value, path)
            }
            Operand::Function(name) => functions::call(name, &[]).map_err(|e| at(pipeline, &e)),
        }
    }

    fn fields(&self, pipeline: &Pipeline, value: &Value, path: &[String]) -> Result<Value, String> {
        let mut here = value;
        for key in path {
            match here {
                Value::Object(map) => match map.get(key) {
                    Some(next) => here = next,
                    None if self.strict => {
                        return Err(at(pipeline, &format!("map has no entry for key {key:?}")));
                    }
                    None => return Ok(Value::Null),
                },
                Value::Null if path.len() > 1 || self.strict => {
                    return Err(at(
                        pipeline,
                        &format!("nil pointer evaluating interface {{}}.{key}"),
                    ));
                }
                Value::Null => return Ok(Value::Null),
                _ => {
                    return Err(at(
                        pipeline,
                        &format!("can't evaluate field {key} in type interface {{}}"),
                    ));
                }
            }
        }
        Ok(here.clone())
    }
}

fn at(pipeline: &Pipeline, what: &str) -> String {
    format!("template: output: executing \"output\" at <{}>: {what}", pipeline.text)
}
