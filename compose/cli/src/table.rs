//! `--format` of the commands that list: a table, JSON lines, or a Go template for each row.

use rkube_cli::error::{Error, Result};
use rkube_cli::printers::gotemplate::GoTemplate;
use rkube_cli::printers::tabwriter::{Layout, align};
use serde::Serialize;
use serde_json::json;
use std::collections::BTreeMap;

/// The layout of the Docker client's tables.
pub const DOCKER_LAYOUT: Layout = Layout { min_width: 10, padding: 3 };

/// The field of a row that a template calls with a name, as in `{{.Label "team"}}`. No other format shows it.
const LABEL: &str = "Label";

/// The table of one command.
pub struct Columns {
    /// What the format `table` stands for.
    pub default_format: &'static str,
    /// The titles that are not the name of their field in capitals.
    pub titles: &'static [(&'static str, &'static str)],
    pub layout: Layout,
}

impl Columns {
    pub fn render<Row: Default + Serialize>(&self, rows: &[Row], format: &str) -> Result<String> {
        let calls_label = format.contains(&format!(".{LABEL} "));
        let rows = rows.iter().map(|row| {
            let mut row = json!(row);
            if !calls_label && let Some(fields) = row.as_object_mut() {
                fields.remove(LABEL);
            }
            row
        });
        let format = match format {
            "json" => return Ok(rows.map(|row| format!("{row}\n")).collect()),
            "table" => self.default_format,
            text if text.contains("{{") => text,
            text => {
                return Err(invalid(format!("expected table, json or a template, not {text:?}")));
            }
        };
        let columns = format.strip_prefix("table ");
        let template =
            template(&columns.unwrap_or(format).replace("\\t", "\t").replace("\\n", "\n"))?;
        let mut header = json!(Row::default());
        for (field, title) in header.as_object_mut().into_iter().flatten() {
            let special = self.titles.iter().find(|(name, _)| name == field);
            *title = special.map_or_else(|| field.to_uppercase().into(), |(_, title)| json!(title));
        }
        header[LABEL] = json!({});
        let mut text = String::new();
        for row in columns.is_some().then_some(header).into_iter().chain(rows) {
            text += &template.render_with_integers(&row).map_err(invalid)?;
            text.push('\n');
        }
        Ok(if columns.is_some() { align(&text, self.layout) } else { text })
    }
}

/// Parses the value of `--format`. A field that does not exist is an error.
pub fn template(text: &str) -> Result<GoTemplate> {
    let mut template = GoTemplate::parse(text).map_err(invalid)?;
    template.strict = true;
    template.calls_maps = true;
    Ok(template)
}

pub fn invalid(cause: String) -> Error {
    Error::msg(format!("invalid --format: {cause}"))
}

/// Labels as a table shows them.
pub fn joined(labels: &BTreeMap<String, String>) -> String {
    Vec::from_iter(labels.iter().map(|(name, value)| format!("{name}={value}"))).join(",")
}
