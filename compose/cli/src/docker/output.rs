//! The output and the exit codes that several of Docker's commands have in common.

use super::args::InspectArgs;
use crate::table;
use jiff::Timestamp;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::printers::json;
use serde_json::Value;

/// Prints an error, and replaces it with one of Docker's exit codes.
pub fn exit_with(ctx: &Context, code: u8, error: Error) -> Error {
    if matches!(error, Error::Exit(_)) {
        return error;
    }
    ctx.io.note(error.to_string());
    Error::Exit(code)
}

/// Removes each named object, and prints its name. As in Docker, a failure does not end the command.
pub async fn remove_each(
    ctx: &Context,
    names: &[String],
    remove: impl AsyncFn(&str) -> Result<()>,
) -> Result<()> {
    let mut errors = Vec::new();
    for name in names {
        match remove(name).await {
            Ok(()) => ctx.io.line(name),
            Err(error) => errors.push(error),
        }
    }
    Error::collect(errors)
}

/// Prints the documents that `describe` returns. As in Docker, an error does not suppress the others.
pub async fn print_documents(
    ctx: &Context,
    args: &InspectArgs,
    describe: impl AsyncFn(&str) -> Result<Value>,
) -> Result<()> {
    let mut documents = Vec::new();
    let mut errors = Vec::new();
    for typed in &args.names {
        match describe(typed).await {
            Ok(document) => documents.push(document),
            Err(error) => errors.push(error),
        }
    }
    match args.format.as_deref() {
        None => ctx.io.print(json::pretty(&documents.into())),
        Some("json") => ctx.io.line(Value::from(documents).to_string()),
        Some(format) => {
            let template = table::template(format)?;
            for document in &mut documents {
                // Docker's templates also know the field by its name in Go.
                if format.contains(".ID") {
                    document["ID"] = document["Id"].clone();
                }
                ctx.io.line(template.render_with_integers(document).map_err(table::invalid)?);
            }
        }
    }
    Error::collect(errors)
}

/// A time as Docker's tables show it.
pub fn docker_time(time: Timestamp) -> String {
    time.strftime("%Y-%m-%d %H:%M:%S +0000 UTC").to_string()
}

/// Prints a document in the format `json` or with a template.
pub fn print_formatted(ctx: &Context, format: &str, document: &Value) -> Result<()> {
    let template = table::template(if format == "json" { "{{json .}}" } else { format })?;
    ctx.io.line(template.render_with_integers(document).map_err(table::invalid)?);
    Ok(())
}
