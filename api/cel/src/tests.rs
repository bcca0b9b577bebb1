//! Table-driven tests of expressions against upstream's results.

use crate::*;
use proptest::prelude::*;
use serde_json::json;

fn env() -> Env {
    Env::default()
        .with("object", Type::Dyn)
        .with("n", Type::Int)
        .with("s", Type::String)
        .with("l", Type::list(Type::Int))
}

fn run(source: &str) -> Result<Value, String> {
    let program = Program::compile(&env(), source).map_err(|e| e.text)?;
    let object = json!({
        "metadata": {"name": "x", "labels": {"a": "b"}}, "spec": {"replicas": 3, "list": [1, 2, 3]},
        "null": null, "half": 0.5,
    });
    let activation = Activation::default()
        .with("object", Value::from(&object))
        .with("n", Value::Int(5))
        .with("s", "text".into())
        .with("l", vec![Value::Int(3), Value::Int(1)].into());
    let mut budget = Budget::new(PER_CALL_LIMIT);
    program.evaluate(&activation, &mut budget).map_err(|e| e.to_string())
}

#[test]
fn table_expressions_evaluate_to_true() {
    let lines = include_str!("holds.txt").lines().filter(|l| !l.starts_with('#'));
    let wrong: Vec<_> =
        lines.map(|l| (l, run(l))).filter(|(_, r)| *r != Ok(Value::Bool(true))).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn runtime_errors_match_upstream() {
    for (source, words) in [
        ("object.spec.x == 1", "no such key: x"),
        ("l[7] == 1", "index out of bounds: 7"),
        ("n / 0 == 1", "division by zero"),
        ("n % 0 == 1", "modulus by zero"),
        ("9223372036854775807 + n == 1", "integer overflow"),
        ("object.spec + 1 == 2", "no such overload"),
        ("optional.none().value() == 1", "optional.none() dereference"),
        ("[1,2,3].map(x, x / 0).size() == 3", "division by zero"),
        ("'abc'.substring(5) == ''", "index out of range: 5"),
        ("{'a': 1}['b'] == 1", "no such key: b"),
        ("uint(-1) == 1u", "unsigned integer overflow"),
        ("false || object.x == 1", "no such key: x"),
        ("quantity('x').isInteger()", "quantities must match"),
        ("l.slice(1, 3) == l", "cannot slice(1, 3), list is length 2"),
        ("lists.range(9999999999).size() == 1", "cost limit exceeded"),
    ] {
        let error = run(source).expect_err(source);
        assert!(error.contains(words), "{source}: {error}");
    }
}

#[test]
fn compile_errors_match_upstream() {
    for (source, words) in [
        (
            "x == 1",
            "ERROR: <input>:1:1: undeclared reference to 'x' (in container '')\n | x == 1\n | ^",
        ),
        ("n.x", "ERROR: <input>:1:2: type 'int' does not support field selection"),
        ("n + 's'", "1:3: found no matching overload for '_+_' applied to '(int, string)'"),
        ("1 == 1.0", "found no matching overload for '_==_' applied to '(int, double)'"),
        ("s.foo()", "1:6: undeclared reference to 'foo' (in container '')"),
        (
            "s.startsWith(1)",
            "found no matching overload for 'startsWith' applied to 'string.(int)'",
        ),
        ("[1, 'a'].size() == 2", "1:5: expected type 'int' but found 'string'"),
        (
            "n.all(x, x > 1)",
            "expression of type 'int' cannot be range of a comprehension (must be list, map, or dynamic)",
        ),
        ("n +", "Syntax error: mismatched input '<EOF>' expecting {'[', '{', '(', '.', '-', '!'"),
        ("n n", "Syntax error: extraneous input 'n' expecting <EOF>"),
        ("(n", "Syntax error: missing ')' at '<EOF>'"),
        ("'a", "Syntax error: token recognition error at: ''a'"),
        ("n = 1", "Syntax error: token recognition error at: '='"),
        ("has(n)", "invalid argument to has() macro"),
        ("s.matches('[')", "error parsing regexp"),
        ("l.all(x, x)", "found no matching overload for '_&&_' applied to '(bool, int)'"),
        ("99999999999999999999", "invalid int literal"),
        ("Object{a: 1}", "undeclared reference to 'Object'"),
        ("package == 1", "Syntax error: reserved identifier: package"),
    ] {
        let error = Program::compile(&env(), source).expect_err(source).text;
        assert!(error.contains(words), "{source}: {error}");
    }
}

#[test]
fn result_types_are_inferred() {
    for (source, ty) in [
        ("[]", "list(dyn)"),
        ("[1]", "list(int)"),
        ("{'a': [1u]}", "map(string, list(uint))"),
        ("l.map(x, string(x))", "list(string)"),
        ("l.transformMap(i, x, s)", "map(int, string)"),
        ("object.?a.b", "optional_type(dyn)"),
        ("{'a': 1}.?b", "optional_type(int)"),
        ("{'a': 1}[?'b'].orValue(2)", "int"),
        ("optional.of(n).optMap(x, string(x))", "optional_type(string)"),
        ("true ? object.x : 1", "dyn"),
        ("cel.bind(x, [n], x + x)", "list(int)"),
        ("timestamp('2020-01-01T00:00:00Z') - duration('1h')", "timestamp"),
        ("type(n)", "type(int)"),
        ("url('http://a').getQuery()", "map(string, list(string))"),
        ("[1, dyn('a')]", "list(dyn)"),
    ] {
        let program = Program::compile(&env(), source).unwrap_or_else(|e| panic!("{source}: {e}"));
        assert_eq!(program.result_type().to_string(), ty, "{source}");
    }
}

#[test]
fn exhausted_budget_aborts_evaluation() {
    let list = Value::from((0..1000).map(Value::Int).collect::<Vec<_>>());
    let source = "object.all(a, object.all(b, object.all(c, a + b + c >= 0)))";
    let program = Program::compile(&env(), source).unwrap();
    let activation = Activation::default().with("object", list);
    let mut budget = Budget::new(PER_CALL_LIMIT);
    assert_eq!(program.evaluate(&activation, &mut budget), Err(EvalError::CostLimit));
    assert_eq!(budget.remaining(), 0);
    // Concatenation is charged by the size of its result, so repeated doubling exhausts the budget before memory.
    let mut doubled = String::from("[1,2,3,4,5,6,7,8]");
    for _ in 0..30 {
        doubled = format!("cel.bind(a, {doubled}, a + a)");
    }
    let program = Program::compile(&env(), &doubled).unwrap();
    let result = program.evaluate(&Activation::default(), &mut Budget::new(PER_CALL_LIMIT));
    assert_eq!(result, Err(EvalError::CostLimit));
}

#[test]
fn depth_and_length_limits_are_enforced() {
    let deep = format!("{}1{}", "(".repeat(10_000), ")".repeat(10_000));
    assert!(Program::compile(&env(), &deep).unwrap_err().text.contains("recursion limit"));
    for (open, middle, close) in
        [("[", "1", "]"), ("size([", "1", "])"), ("l.map(x, ", "x", ")"), ("{1: ", "1", "}")]
    {
        // Depths below and above the limit: neither may overflow the stack.
        for levels in (10..260).step_by(10) {
            let nested = format!("{}{middle}{}", open.repeat(levels), close.repeat(levels));
            if let Ok(program) = Program::compile(&env(), &nested) {
                program.estimate(&env());
                let activation = Activation::default().with("l", vec![Value::Int(1)].into());
                program.evaluate(&activation, &mut Budget::new(PER_CALL_LIMIT)).unwrap();
            } else {
                assert!(levels > 20, "{levels} levels of {open}");
            }
        }
    }
    let minus = format!("{}n == 1", "-".repeat(10_000));
    assert!(Program::compile(&env(), &minus).is_ok());
    let sum = vec!["1"; 1000].join("+");
    assert!(Program::compile(&env(), &sum).unwrap_err().text.contains("recursion limit"));
    let or = vec!["n == 1"; 5000].join(" || ");
    assert_eq!(run(&or), Ok(Value::Bool(false)));
    let long = "n".repeat(100_001);
    assert!(Program::compile(&env(), &long).unwrap_err().text.contains("code point size"));
}

proptest! {
    #[test]
    fn arbitrary_text_never_panics(source in "\\PC{0,60}") {
        let _ = Program::compile(&env(), &source);
    }

    #[test]
    fn arbitrary_tokens_never_panic(words in prop::collection::vec(prop::sample::select(vec![
        "object", "n", "s", "l", ".", "(", ")", "[", "]", "?", ":", "+", "-", "==", "<", "&&", "||",
        "!", "1", "2u", "1.5", "'a'", "true", "null", "in", "has", "all", "map", "filter", "x", ",",
        "{", "}", "size", "spec", "list", "optional", "of", "none", "cel", "bind", "split",
        "matches", "'%s'", "format", "replace", "join", "find", "duration", "timestamp", "orValue",
    ]), 1..25)) {
        let source = words.join(" ");
        if let Ok(program) = Program::compile(&env(), &source) {
            let mut budget = Budget::new(10_000);
            let activation = Activation::default()
                .with("object", Value::from(&json!({"spec": {"list": [1, 2]}})))
                .with("n", Value::Int(1)).with("s", "a".into()).with("l", vec![].into());
            let _ = program.evaluate(&activation, &mut budget);
            let _ = program.estimate(&env());
        }
    }
}
