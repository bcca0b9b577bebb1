//! `-o go-template`: the subset of Go's text/template that is commonly used with kubectl: actions, pipelines,
//! variables, `if`, `with`, `range`, `define`, comparison and printing functions, kubectl's `exists` and
//! `base64decode`, and Docker's `json`, `join`, `split`, `lower` and `upper`.

mod exec;
mod functions;
mod parse;
mod printf;

use serde_json::Value;

/// A parsed template.
#[derive(Debug)]
pub struct GoTemplate {
    text: String,
    nodes: Vec<parse::Node>,
    defined: Vec<(String, Vec<parse::Node>)>,
    /// Whether a missing key is an error instead of `<no value>`.
    pub strict: bool,
    /// Whether a map can be called with a key, like the method `.Label` in Docker's formats.
    pub calls_maps: bool,
}

impl GoTemplate {
    /// Parses a template. Errors use Go's wording.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut defined = Vec::new();
        let nodes = parse::parse(text, &mut defined)?;
        Ok(GoTemplate { text: text.into(), nodes, defined, strict: false, calls_maps: false })
    }

    /// The template's source text.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Renders the template for an object. Errors use Go's wording.
    pub fn render(&self, object: &Value) -> Result<String, String> {
        let mut data = object.clone();
        as_floats(&mut data);
        self.render_with_integers(&data)
    }

    /// Like [`Self::render`], for the output of a Go program whose fields have integer types.
    pub fn render_with_integers(&self, object: &Value) -> Result<String, String> {
        exec::run(self, object)
    }
}

/// Converts numbers to floats, because Go decodes and prints JSON numbers that way.
fn as_floats(value: &mut Value) {
    match value {
        Value::Number(n) => {
            if let Some(float) = n.as_f64().and_then(serde_json::Number::from_f64) {
                *n = float;
            }
        }
        Value::Array(items) => items.iter_mut().for_each(as_floats),
        Value::Object(map) => map.values_mut().for_each(as_floats),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn render(template: &str) -> String {
        let object = json!({"kind": "List", "n": 3, "big": 1000000, "half": 0.5, "none": null, "yes": true,
            "m": {"b": "x", "a": [1, "y"]}, "s": "aGk=",
            "items": [{"metadata": {"name": "a", "labels": {"x/y": "1"}}}, {"metadata": {"name": "b"}}]});
        GoTemplate::parse(template)
            .and_then(|t| t.render(&object))
            .unwrap_or_else(|e| format!("error: {e}"))
    }

    /// The expected output is that of kubectl 1.33.
    #[test]
    fn output_matches_kubectl() {
        for (template, want) in [
            ("{{.kind}} {{.n}} {{.big}} {{.half}} {{.m}}", "List 3 1e+06 0.5 map[a:[1 y] b:x]"),
            ("{{range .items}}{{.metadata.name}}{{\"\\n\"}}{{end}}", "a\nb\n"),
            ("{{range $i, $e := .items}}{{$i}}={{$e.metadata.name}} {{end}}", "0=a 1=b "),
            ("{{.nothing}} {{.none}}", "<no value> <no value>"),
            ("{{if .yes}}Y{{else}}N{{end}}{{if eq .kind \"x\" \"List\"}}!{{end}}", "Y!"),
            ("{{with .m}}{{.b}}{{end}}{{- /* a remark */ -}}  {{ len .items }}", "x2"),
            ("{{index .items 1 \"metadata\" \"name\"}}", "b"),
            ("{{index (index .items 0).metadata.labels \"x/y\"}}", "1"),
            ("{{.s | base64decode}} {{printf \"%s-%v-%q\" .kind .n \"z\"}}", "hi List-3-\"z\""),
            ("{{$x := 1}}{{range .items}}{{$x = 2}}{{end}}{{$x}}", "2"),
            ("{{range .nothing}}a{{else}}empty{{end}}", "empty"),
            ("{{define \"t\"}}<{{.}}>{{end}}{{template \"t\" .kind}}", "<List>"),
            ("{{if and .yes (not .nothing) (or .nothing .kind)}}ok{{end}}", "ok"),
            (
                "{{if exists . \"m\" \"a\"}}there{{end}}{{if exists . \"m\" \"zz\"}}not{{end}}",
                "there",
            ),
            ("{{range $k, $v := .m}}{{$k}} {{end}}{{gt .n 2}}", "a b true"),
            (
                "{{range .items}}{{if eq .metadata.name \"b\"}}{{break}}{{end}}{{.metadata.name}}{{end}}",
                "a",
            ),
        ] {
            assert_eq!(render(template), want, "{template}");
        }
    }

    #[test]
    fn nesting_is_limited() {
        let parentheses = |count| format!("{{{{{}1{}}}}}", "(".repeat(count), ")".repeat(count));
        let blocks =
            |count, inner: &str| "{{if 1}}".repeat(count) + inner + &"{{end}}".repeat(count);
        assert_eq!(render(&blocks(100, &parentheses(100))), "1");
        assert!(render(&parentheses(10_000)).contains("nested more than 100 deep"));
        assert!(render(&blocks(100_000, "")).contains("nested more than 100 deep"));
        assert!(
            render(&blocks(1, &"\n{{else if 1}}".repeat(100_000)))
                .contains("output:101: blocks are nested")
        );
        let call = r#"{{template "t"}}"#;
        let recursive = format!(r#"{{{{define "t"}}}}{}{{{{end}}}}{call}"#, blocks(99, call));
        assert!(render(&recursive).contains("exceeds the maximum template depth"));
    }

    #[test]
    fn errors_use_go_wording() {
        assert!(render("{{.a").starts_with("error: template: output:1: unclosed action"));
        assert!(render("{{if .a}}").contains("unexpected EOF"));
        assert!(render("{{nope .a}}").contains("function \"nope\" not defined"));
        assert!(render("{{.kind.name}}").contains("can't evaluate field name in type"));
    }
}
