//! Tests of label and field selectors: parsing, matching and errors.

use super::*;
use proptest::prelude::*;
use serde_json::json;

fn parsed(text: &str) -> LabelSelector {
    LabelSelector::parse(text).unwrap()
}

#[test]
fn label_selectors_match() {
    let labels = json!({"app": "web", "tier": "front", "n": "5", "in": "x"});
    for (text, expected) in [
        ("", true),
        ("app=web", true),
        ("app==web,tier!=back", true),
        ("app in (web, db)", true),
        ("app notin (web)", false),
        ("missing notin (web)", true),
        ("missing!=x", true),
        ("missing", false),
        ("!missing", true),
        ("!app", false),
        ("n>4,n<6", true),
        ("n>5", false),
        ("app>1", false),
        ("in=x", true),
        ("in in (x)", true),
        ("in in (in,notin)", false),
        ("app=", false),
        ("app in (,web)", true),
    ] {
        assert_eq!(parsed(text).matches(&labels), expected, "{text}");
    }
}

#[test]
fn label_selectors_print_canonically() {
    for (text, canonical) in [
        ("b=1, a==2", "a==2,b=1"),
        ("x notin (c,b , a)", "x notin (a,b,c)"),
        ("!z,y", "y,!z"),
        ("a in ()", "a in ()"),
        ("n>1", "n>1"),
    ] {
        assert_eq!(parsed(text).to_string(), canonical);
    }
}

#[test]
fn invalid_label_selectors_report_the_cause() {
    for (text, message) in [
        ("a in b", "unable to parse requirement: found 'b' expected: '('"),
        ("a,", "found '', expected: identifier after ','"),
        (",a", "found ',', expected: !, identifier, or 'end of string'"),
        ("a=b c", "found 'c', expected: ',' or 'end of string'"),
        ("a b", "unable to parse requirement: found 'b', expected: in, notin, =, ==, !=, gt, lt"),
        ("a in (b", "unable to parse requirement: found '', expected: ',' or ')'"),
        ("!", "unable to parse requirement: found '', expected: identifier"),
        (
            "n>x",
            "unable to parse requirement: values[0]: Invalid value: \"x\": for 'Gt', 'Lt' operators, the value must be an integer",
        ),
    ] {
        assert_eq!(LabelSelector::parse(text).unwrap_err().0, message, "{text}");
    }
    let key = LabelSelector::parse("a/b/c=d").unwrap_err().0;
    assert!(
        key.starts_with(
            "unable to parse requirement: <nil>: Invalid value: \"a/b/c\": a valid label key"
        ),
        "{key}"
    );
    assert_eq!(ApiError::from(SelectorError("x".into())).reason.code(), 400);
}

#[test]
fn typed_selectors_are_converted() {
    let s = json!({"matchLabels": {"a": "b"}, "matchExpressions": [{"key": "c", "operator": "Exists"}]});
    assert_eq!(LabelSelector::from_value(&s).unwrap().to_string(), "a=b,c");
    let empty = LabelSelector::from_value(&json!({})).unwrap();
    assert!(empty.selects_everything() && empty.matches(&json!({})));
    assert!(!LabelSelector::from_value(&Value::Null).unwrap().matches(&json!({})));
    let bad = json!({"matchExpressions": [{"key": "a", "operator": "Is", "values": ["b"]}]});
    let error = LabelSelector::from_value(&bad).unwrap_err();
    assert_eq!(error.0, "\"Is\" is not a valid label selector operator");
}

#[test]
fn field_selectors_parse_and_match() {
    let s = FieldSelector::parse("metadata.name=a,spec.x!=b,c==d\\,e").unwrap();
    assert_eq!(s.to_string(), "c=d\\,e,metadata.name=a,spec.x!=b");
    assert_eq!(s.exact("metadata.name"), Some("a"));
    let get = |f: &str| match f {
        "metadata.name" => Some("a"),
        "c" => Some("d,e"),
        _ => None,
    };
    assert!(s.matches(get));
    assert!(!FieldSelector::parse("metadata.name!=a").unwrap().matches(get));
    let error = s.check(|f| f == "metadata.name").unwrap_err();
    assert_eq!(error.message, "field label not supported: c");
    for (text, message) in [
        ("abc", "invalid selector: 'abc'; can't understand 'abc'"),
        ("a=b=c", "invalid field selector: unescaped character in value: ="),
        ("a=\\x", "invalid field selector: invalid escape sequence: \\x"),
    ] {
        assert_eq!(FieldSelector::parse(text).unwrap_err().0, message);
    }
}

proptest! {
    #[test]
    fn any_text_round_trips_or_is_rejected(text in "[a-c=!(),<> in\\\\é]{0,24}") {
        if let Ok(selector) = LabelSelector::parse(&text) {
            prop_assert_eq!(LabelSelector::parse(&selector.to_string()).unwrap(), selector);
        }
        if let Ok(selector) = FieldSelector::parse(&text) {
            prop_assert_eq!(FieldSelector::parse(&selector.to_string()).unwrap(), selector);
        }
    }
}
