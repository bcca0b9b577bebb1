//! Prints a list that is no collection of the API, as a table or as JSON.

use rkube_api::terminal::{escape, escape_json};
use rkube_cli::context::Context;
use rkube_cli::printers::tabwriter::{TABLE, align};
use serde_json::json;

#[derive(clap::Args, Debug)]
pub struct Output {
    /// Output format
    #[arg(short, long, value_parser = ["json"], value_name = "FORMAT")]
    output: Option<String>,
}

impl Output {
    pub fn print<T: serde::Serialize>(
        &self,
        ctx: &Context,
        what: &str,
        items: &[T],
        header: &[&str],
        cells: impl Fn(&T) -> Vec<String>,
    ) {
        if self.output.is_some() {
            return ctx.io.print_raw(escape_json(&format!("{:#}\n", json!(items))));
        }
        if items.is_empty() {
            return ctx.io.note(format!("No {what} found."));
        }
        let line =
            |item| Vec::from_iter(cells(item).iter().map(|cell| escape(cell))).join("\t") + "\n";
        ctx.io.print(align(
            &(header.join("\t") + "\n" + &String::from_iter(items.iter().map(line))),
            TABLE,
        ));
    }
}
