//! `-o`: selects the output format and renders objects in it.

use super::custom_columns::CustomColumns;
use super::gotemplate::GoTemplate;
use super::{json, yaml};
use crate::error::{Error, Result};
use rkube_api::jsonpath::Template;
use rkube_api::terminal::{escape, escape_lines};
use serde_json::Value;

/// The output flags shared by all commands that print objects.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct OutputFlags {
    /// Output format: json, yaml, name, wide, jsonpath=…, jsonpath-file=…, custom-columns=…, custom-columns-file=…
    #[arg(long, short = 'o', value_name = "FORMAT", default_value = "", hide_default_value = true)]
    pub output: String,
    /// The template for -o=go-template, or its file for -o=go-template-file
    #[arg(long, value_name = "TEMPLATE", default_value = "", hide_default_value = true)]
    pub template: String,
    /// Ignore missing keys in templates
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true", action = clap::ArgAction::Set, hide_default_value = true)]
    pub allow_missing_template_keys: bool,
    /// Keep the managedFields when printing json or yaml
    #[arg(long)]
    pub show_managed_fields: bool,
}

/// An output format.
#[derive(Debug)]
pub enum Format {
    /// The command's default output: a table, or one line per change.
    Human {
        wide: bool,
    },
    Json,
    Yaml,
    /// Only the kind and name, such as `pod/x`.
    Name,
    /// A JSONPath template.
    JsonPath(Template),
    /// A Go template.
    GoTemplate(GoTemplate),
    /// A table with user-defined columns.
    CustomColumns(CustomColumns),
}

const ALLOWED_FORMATS: &str = "custom-columns,custom-columns-file,go-template,go-template-file,json,jsonpath,jsonpath-as-json,jsonpath-file,name,template,templatefile,wide,yaml";

impl OutputFlags {
    /// Parses `-o`. `headers` applies only to custom columns.
    pub fn format(&self, headers: bool) -> Result<Format> {
        let (name, rest) = match self.output.split_once('=') {
            Some((name, rest)) => (name, Some(rest)),
            None => (self.output.as_str(), None),
        };
        let given = Some(self.template.as_str());
        let template = |what: &str| {
            rest.or(given)
                .filter(|r| !r.is_empty())
                .map(str::to_owned)
                .ok_or_else(|| Error::msg(format!("template format specified but no {what} given")))
        };
        let file = || -> Result<String> {
            let path = template("template file")?;
            crate::io::read_text(&path)
                .map_err(|e| Error::msg(format!("error reading --template {path}, {e}")))
        };
        let jsonpath = |text: &str| {
            Template::parse(text)
                .map(Format::JsonPath)
                .map_err(|e| Error::msg(format!("error parsing jsonpath {text}, {e}")))
        };
        match name {
            "" if !self.template.is_empty() => self.go_template(&self.template),
            "" => Ok(Format::Human { wide: false }),
            "wide" => Ok(Format::Human { wide: true }),
            "json" => Ok(Format::Json),
            "yaml" => Ok(Format::Yaml),
            "name" => Ok(Format::Name),
            "jsonpath" => jsonpath(&template("template")?),
            "jsonpath-file" => jsonpath(file()?.trim_end_matches('\n')),
            "jsonpath-as-json" => {
                let mut template = Template::parse(&template("template")?)
                    .map_err(|e| Error::msg(format!("error parsing jsonpath, {e}")))?;
                template.as_json = true;
                Ok(Format::JsonPath(template))
            }
            "go-template" | "template" => self.go_template(&template("template")?),
            "go-template-file" | "templatefile" => self.go_template(&file()?),
            "custom-columns" => match rest.filter(|r| !r.is_empty()) {
                Some(spec) => CustomColumns::parse(spec, headers).map(Format::CustomColumns),
                None => {
                    Err(Error::msg("custom-columns format specified but no custom columns given"))
                }
            },
            "custom-columns-file" => {
                CustomColumns::parse_file(&file()?, headers).map(Format::CustomColumns)
            }
            _ => Err(Error::msg(format!(
                "unable to match a printer suitable for the output format {:?}, allowed formats are: {ALLOWED_FORMATS}",
                self.output
            ))),
        }
    }

    fn go_template(&self, text: &str) -> Result<Format> {
        let mut template = GoTemplate::parse(text)
            .map_err(|e| Error::msg(format!("error parsing template {text}, {e}")))?;
        template.strict = !self.allow_missing_template_keys;
        Ok(Format::GoTemplate(template))
    }

    /// Prepares an object for printing by removing `managedFields`, unless they are requested. Templates get the whole
    /// object, since they may use them.
    pub fn shown(&self, mut object: Value) -> Value {
        let templated = match self.output.as_str() {
            "" => !self.template.is_empty(),
            form => !matches!(form, "json" | "yaml"),
        };
        if !self.show_managed_fields && !templated {
            hide_managed_fields(&mut object);
        }
        object
    }
}

fn hide_managed_fields(object: &mut Value) {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
    }
    for item in object.get_mut("items").and_then(Value::as_array_mut).into_iter().flatten() {
        hide_managed_fields(item);
    }
}

impl Format {
    /// Renders an object. Returns `None` for [`Format::Human`], which the caller prints.
    pub fn render(&self, object: &Value, named: &str) -> Result<Option<String>> {
        Ok(Some(match self {
            Format::Human { .. } => return Ok(None),
            Format::Json => json::pretty(object),
            Format::Yaml => yaml::to_string(object),
            Format::Name => escape(named) + "\n",
            Format::JsonPath(template) => {
                template.render(object).map_err(|e| jsonpath_error(template, object, &e))?
            }
            Format::GoTemplate(template) => {
                template.render(object).map_err(|e| template_error(template, object, &e))?
            }
            Format::CustomColumns(columns) => {
                escape_lines(&columns.render(std::slice::from_ref(object))?)
            }
        }))
    }
}

fn jsonpath_error(
    template: &Template,
    object: &Value,
    e: &rkube_api::jsonpath::JsonPathError,
) -> Error {
    Error::msg(format!(
        "error executing jsonpath {:?}: Error executing template: {e}. Printing more information for debugging the template:\n\ttemplate was:\n\t\t{}\n\tobject given to jsonpath engine was:\n\t\t{}\n",
        template.text(),
        template.text(),
        json::compact(object)
    ))
}

fn template_error(template: &GoTemplate, object: &Value, e: &str) -> Error {
    Error::msg(format!(
        "error executing template {:?}: {e}\nError executing template: {e}. Printing more information for debugging the template:\n\ttemplate was:\n\t\t{}\n\tobject given to template engine was:\n\t\t{}\n",
        template.text(),
        template.text(),
        json::compact(object)
    ))
}

/// Wraps objects in a `List`.
pub fn list_of(objects: Vec<Value>) -> Value {
    serde_json::json!({
        "apiVersion": "v1", "kind": "List", "metadata": {"resourceVersion": ""}, "items": objects,
    })
}
