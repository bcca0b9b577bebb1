//! Tests of the YAML that is accepted, its values, and the positions of errors.

use super::*;
use proptest::prelude::*;
use serde_json::json;

#[test]
fn scalars_are_parsed_as_by_kubectl() {
    let cases = [
        ("on", json!(true)),
        ("yes", json!(true)),
        ("y", json!(true)),
        ("N", json!(false)),
        ("Off", json!(false)),
        ("0755", json!(493)),
        ("010", json!(8)),
        ("0o755", json!(493)),
        ("0b11", json!(3)),
        ("-0b11", json!(-3)),
        ("0x1F", json!(31)),
        ("1_000", json!(1000)),
        ("1e3", json!(1000)),
        ("08", json!(8)),
        ("12:30:45", json!("12:30:45")),
        ("2024-01-02", json!("2024-01-02")),
        ("2024-01-02T03:04:05Z", json!("2024-01-02T03:04:05Z")),
        ("~", Value::Null),
        ("", Value::Null),
        ("1.5", json!(1.5)),
        (".5", json!(0.5)),
        ("+12", json!(12)),
        ("18446744073709551615", json!(18446744073709551615u64)),
        ("1.2.3", json!("1.2.3")),
        ("100m", json!("100m")),
        ("1e", json!("1e")),
        ("\"on\"", json!("on")),
        ("'0755'", json!("0755")),
        ("!!str 123", json!("123")),
        ("!!int \"7\"", json!(7)),
        ("True", json!(true)),
        ("tRue", json!("tRue")),
    ];
    for (text, want) in cases {
        let got = parse_value(&format!("a: {text}\n")).unwrap();
        assert_eq!(got["a"], want, "{text}");
    }
}

/// The expected values are those of kubectl 1.33.
#[test]
fn documents_parse_as_in_libyaml() {
    for (text, want) in [
        // Indentation is ignored within brackets and quotes.
        ("a: [\n  x,\nz\n]\nb: {\n}\n", json!({"a": ["x", "z"], "b": {}})),
        ("a: \"one\ntwo\"\nb: 'x\n\n  z'\n", json!({"a": "one two", "b": "x\nz"})),
        ("a: \"x \\\n   z\"\n", json!({"a": "x z"})),
        // Tabs are allowed except as indentation.
        ("a:\tx\t# c\nb: [\tx,\t z]\n-\n", json!(null)),
        (
            "a:\tx\t# c\nb: [\tx,\t z]\n\t\nc: x\tz\n \t # d\n",
            json!({"a": "x", "b": ["x", "z"], "c": "x\tz"}),
        ),
        // Block scalars at the end of a block or of the input.
        ("a: |\n", json!({"a": ""})),
        ("a: |", json!({"a": ""})),
        ("a: |\n  x", json!({"a": "x\n"})),
        ("a: |-\n  x\n\n", json!({"a": "x"})),
        ("a: |+\n  x\n\nb: z\n", json!({"a": "x\n\n", "b": "z"})),
        ("a: >\n  x\n  z\n\n    w\n  v\n", json!({"a": "x z\n\n  w\nv\n"})),
        ("a: |2\n    x\n  z\n", json!({"a": "  x\nz\n"})),
        // Indentless lists, explicit `?` keys and omitted values.
        ("a:\n- x\n-\n- - z\nb:\n", json!({"a": ["x", null, ["z"]], "b": null})),
        ("? a\n: x\n? b\n", json!({"a": "x", "b": null})),
        ("a: [x: z, {w}]\n", json!({"a": [{"x": "z"}, {"w": null}]})),
        ("a: {\"b\":1,c: http://x/y?z#w}\n", json!({"a": {"b": 1, "c": "http://x/y?z#w"}})),
        // Multi-line scalars, comments, and all styles of line break.
        (
            "a: x\n  z # c\n# d\nb: x#z\r\nc: 1\u{85}d: 2\n",
            json!({"a": "x z", "b": "x#z", "c": 1, "d": 2}),
        ),
        ("a: [?x, z]\n", json!({"a": [{"x": null}, "z"]})),
        // kubectl rejects these, but they are unambiguous.
        ("a:\n-\tx\n-\tb: 1\n", json!({"a": ["x", {"b": 1}]})),
        ("a: |\n  \tx\n  z\n", json!({"a": "\tx\nz\n"})),
        (
            "a: {x\n  z: w, \"b\"\n  : 1}\nc: [ :z, u?v ]\n",
            json!({"a": {"x z": "w", "b": 1}, "c": [":z", "u?v"]}),
        ),
        // Tags and redefined anchors.
        (
            "a: ! 12\nb: [!!str, !!str 1]\nc: !x yes\n",
            json!({"a": "12", "b": ["", "1"], "c": "yes"}),
        ),
        ("a: &n x\nb: *n\nc: &n z\nd: *n\n", json!({"a": "x", "b": "x", "c": "z", "d": "z"})),
        ("%YAML 1.1\n--- # c\na: x\n...\n", json!({"a": "x"})),
        ("\"\\x41\\u00e9\\U0001F600\\/\": x\n", json!({"Aé😀/": "x"})),
    ] {
        let documents = parse_documents(text);
        if want.is_null() {
            assert!(documents.is_err(), "{text:?}");
            continue;
        }
        let documents = documents.unwrap_or_else(|e| panic!("{text:?}: {e}"));
        assert_eq!(documents[0].value, want, "{text:?}");
    }
}

#[test]
fn invalid_yaml_is_rejected_with_its_position() {
    for (text, line, column, message) in [
        (
            "a: {b: x\nc: z\n",
            1,
            4,
            "while parsing a flow mapping, did not find expected ',' or '}'",
        ),
        ("a: \"x\n\n", 1, 4, "while scanning a quoted scalar, found unexpected end of stream"),
        ("a: x\n b: z\n", 2, 3, "mapping values are not allowed in this context"),
        ("a:\n  - x\n - z\n", 3, 2, "while parsing a block mapping, did not find expected key"),
        ("a: [x\n", 1, 4, "while parsing a flow sequence, did not find expected ',' or ']'"),
        ("a: *b\n", 1, 4, "unknown anchor 'b' referenced"),
        ("a: &b [*b]\n", 1, 8, "anchor 'b' value contains itself"),
        (
            "a: @x\n",
            1,
            4,
            "while scanning for the next token, found character that cannot start any token",
        ),
        (
            "a:\n  b: |\n  \tx\n",
            3,
            3,
            "while scanning a block scalar, found a tab character where an indentation space is expected; \
             line 3 is indented with a tab; use spaces",
        ),
        ("a: x\nb: \u{7}\n", 2, 4, "control characters are not allowed"),
    ] {
        let e = parse_documents(text).unwrap_err();
        let want = (line, column, message.to_owned());
        assert_eq!((e.line, e.column, e.message), want, "{text:?}");
    }
}

#[test]
fn non_string_keys_become_strings() {
    assert_eq!(parse_value("1: a\ny: b\n").unwrap(), json!({"1": "a", "true": "b"}));
}

#[test]
fn explicit_keys_override_merged_keys() {
    let text = "base: &b {x: 1, y2: 2}\none: {<<: *b, x: 3}\ntwo: {x: 4, <<: [*b, {z: 5, x: 9}]}\n";
    let value = parse_value(text).unwrap();
    assert_eq!(value["one"], json!({"x": 3, "y2": 2}));
    assert_eq!(value["two"], json!({"x": 4, "y2": 2, "z": 5}));
}

#[test]
fn last_duplicate_key_wins_and_is_reported() {
    let documents = parse_documents("a: 1\nb:\n  c: 1\n  c: 2\n").unwrap();
    assert_eq!(documents[0].value, json!({"a": 1, "b": {"c": 2}}));
    let [e] = &documents[0].duplicate_keys[..] else { panic!("{:?}", documents[0].duplicate_keys) };
    assert_eq!((e.line, e.column), (4, 3));
    assert_eq!(e.message, "key \"c\" already set in map");
}

#[test]
fn syntax_errors_name_the_line() {
    let e = parse_documents("apiVersion: v1\nkind: Pod\n  metadata: {name: x\n").unwrap_err();
    assert_eq!(e.line, 3);
    assert!(e.message.contains("mapping values are not allowed in this context"), "{e}");
}

#[test]
fn documents_have_positions() {
    let text = "# only a comment\n---\na: 1\n---\n---\nspec:\n  list:\n  - name: x\n    image: y\n";
    let documents = parse_documents(text).unwrap();
    assert_eq!(documents.len(), 2);
    let second = &documents[1];
    assert_eq!(second.value, json!({"spec": {"list": [{"name": "x", "image": true}]}}));
    assert_eq!(second.position("spec.list[0].image"), Some(Position { line: 9, column: 5 }));
    assert_eq!(second.position("spec.list[0].nope.deep"), Some(Position { line: 8, column: 5 }));
    assert_eq!(second.position("metadata"), None);
}

#[test]
fn json_streams_have_positions() {
    let documents = parse_documents("{\"a\": 1}\n{\"b\": 2}\n").unwrap();
    assert_eq!(documents.len(), 2);
    let one = parse_documents("{\n\t\"spec\": {\n\t\t\"x\": \"on\"}}").unwrap();
    assert_eq!(one[0].value, json!({"spec": {"x": "on"}}));
    assert_eq!(one[0].position("spec.x").map(|p| p.line), Some(3));
}

#[test]
fn parse_value_agrees_with_parse_documents() {
    for text in ["a: {b: [on, 0755, {c: }]}", "{\"a\": [1, 2]}", "{a: b}", "- x\n- y: z\n", "", "1"]
    {
        let documents = parse_documents(text).unwrap();
        let value = documents.into_iter().next().map_or(Value::Null, |d| d.value);
        assert_eq!(parse_value(text).unwrap(), value, "{text}");
    }
}

#[test]
fn excessive_aliasing_of_long_strings_is_rejected() {
    let long = "x".repeat(1 << 20);
    let aliases = format!("a: &a {long}\nb: [{}*a]\n", "*a, ".repeat(500));
    let e = parse_value(&aliases).unwrap_err();
    assert_eq!(e.message, "document contains excessive aliasing");
    let anchors: String = (0..150).map(|n| format!("&a{n} [")).collect();
    let e = parse_value(&format!("{anchors}{long}{}", "]".repeat(150))).unwrap_err();
    assert_eq!(e.message, "document contains excessive anchors");
    let key = format!("? {long}\n: [{}x]\n", "x, ".repeat(100_000));
    parse_value(&key).unwrap();
}

#[test]
fn tab_error_points_at_the_tab() {
    let e = parse_documents("a: b\n\tc: d\n").unwrap_err();
    assert_eq!((e.line, e.column), (2, 1), "{e}");
}

#[test]
fn no_break_space_gets_a_hint() {
    for text in ["a: 1\nb:\u{a0}1\nc: 2\n", "a: 1\nb:\u{a0}1\n"] {
        let e = parse_documents(text).unwrap_err().to_string();
        assert!(e.contains("line 2 has a no-break space (U+00A0)"), "{e}");
    }
    assert_eq!(parse_value("a: 1\u{a0}000").unwrap(), json!({"a": "1\u{a0}000"}));
    assert!(!parse_value("a: \u{a0}\n\n\nb: ]\n").unwrap_err().to_string().contains("U+00A0"));
}

#[test]
fn alias_bombs_and_deep_nesting_are_rejected() {
    let mut bomb = String::from("a0: &a0 [x,x,x,x,x,x,x,x,x]\n");
    for i in 1..12 {
        let refs = vec![format!("*a{}", i - 1); 9].join(",");
        bomb.push_str(&format!("a{i}: &a{i} [{refs}]\n"));
    }
    let e = parse_documents(&bomb).unwrap_err();
    assert_eq!(e.message, "document contains excessive aliasing");
    let deep = "[".repeat(5000);
    assert!(parse_documents(&deep).is_err());
}

proptest! {
    #[test]
    fn never_panics(text in "[ -~\\n]{0,80}") {
        let _ = parse_documents(&text);
    }
}

#[test]
fn files_joined_with_cat_may_each_have_a_byte_order_mark() {
    for text in [
        "\u{feff}a: x\n---\n\u{feff}b: 1\nc: 2\n",
        "\u{feff}---\r\na: x\r\n\u{feff}---\r\nb: 1\r\nc: 2\r\n",
        "\u{feff}a: |-\n  x\n\u{feff}# comment\n---\nb: 1\nc: 2\n",
        "\u{feff}{\"a\": \"x\"}\u{feff}{\"b\": 1, \"c\": 2}",
    ] {
        let values: Vec<_> = parse_documents(text).unwrap().into_iter().map(|d| d.value).collect();
        assert_eq!(values, [json!({"a": "x"}), json!({"b": 1, "c": 2})], "{text:?}");
    }
    let in_string = parse_documents("{\"a\": \"\\\"\u{feff}\"}").unwrap();
    assert_eq!(in_string[0].value, json!({"a": "\"\u{feff}"}));
}

#[test]
fn whole_numbers_in_json_are_integers() {
    let text = r#"{"a": [80.0, 8e1, 0.5]}"#;
    let expected = json!({"a": [80, 80, 0.5]});
    assert_eq!(parse_documents(text).unwrap()[0].value, expected);
    assert_eq!(parse_value(text).unwrap(), expected);
}

#[test]
fn errors_name_a_tab_and_a_code_fence() {
    for (text, hint) in [
        ("a:\n\tb: 1\n", "line 2 is indented with a tab"),
        ("a:\n  b: 1\n  \tc: 2\n", "line 3 is indented with a tab"),
        ("```yaml\na: 1\n```\n", "line 1 is a code fence"),
    ] {
        let error = parse_value(text).unwrap_err().to_string();
        assert!(error.contains(hint), "{error}");
    }
}

#[test]
fn aliases_of_all_documents_have_one_limit() {
    let document =
        format!("a: &a [{}]\nb: [{}]\n---\n", ["1"; 999].join(","), ["*a"; 100].join(","));
    assert_eq!(parse_documents(&document.repeat(5)).unwrap().len(), 5);
    assert!(parse_documents(&document.repeat(100)).unwrap_err().message.contains("all documents"));
}
