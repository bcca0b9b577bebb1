//! A conversion webhook that maps v1's `hostPort` to v2's `host` and `port`.

use serde_json::{Value, json};

/// Responds to a ConversionReview.
pub fn respond(review: &Value) -> Value {
    let request = &review["request"];
    let wanted = request["desiredAPIVersion"].as_str().unwrap_or("");
    let objects = request["objects"].as_array().into_iter().flatten();
    let converted: Result<Vec<Value>, String> =
        objects.map(|object| converted(object.clone(), wanted)).collect();
    let response = match converted {
        Ok(objects) => json!({"uid": request["uid"], "convertedObjects": objects,
            "result": {"status": "Success"}}),
        Err(why) => {
            json!({"uid": request["uid"], "result": {"status": "Failure", "message": why}})
        }
    };
    json!({"apiVersion": review["apiVersion"], "kind": review["kind"], "response": response})
}

fn converted(mut object: Value, wanted: &str) -> Result<Value, String> {
    let fields = object.as_object_mut().ok_or("no object")?;
    match wanted.rsplit('/').next() {
        Some("v2") => {
            if let Some(both) = fields.remove("hostPort") {
                let both = both.as_str().unwrap_or("").to_owned();
                let (host, port) = both.split_once(':').ok_or(format!("bad hostPort {both:?}"))?;
                fields.insert("host".into(), host.into());
                fields.insert("port".into(), port.into());
            }
        }
        Some("v1") => {
            if let (Some(host), Some(port)) = (fields.remove("host"), fields.remove("port")) {
                let both = [host, port].map(|part| part.as_str().unwrap_or("").to_owned());
                fields.insert("hostPort".into(), both.join(":").into());
            }
        }
        _ => return Err(format!("unexpected conversion version {wanted:?}")),
    }
    fields.insert("apiVersion".into(), wanted.into());
    Ok(object)
}
