//! Tests of interpolation and of files of variables.

use super::*;
use serde_json::json;

#[test]
fn variables_are_substituted() {
    let options = options(&[("A", "a"), ("EMPTY", ""), ("NESTED", "$A")]);
    for (template, expected) in [
        ("$A ${A}b $$A $$$A $ $1 $NESTED", "a ab $A $a $ $1 $A"),
        ("${EMPTY:-1}${EMPTY-2}${UNSET-3}${A:-$UNSET}", "13a"),
        ("${A:+1}${EMPTY:+2}${EMPTY+3}${UNSET+4}", "13"),
        ("${A:?missing}${EMPTY?missing}", "a"),
        ("${UNSET:-${EMPTY:-$A}} }", "a }"),
        (r#"${UNSET:-{"a": 1}} ${A:-{"a": 1}}"#, r#"{"a": 1} a"#),
    ] {
        let text = web(&format!("hostname: '{template}'"));
        let project = load_with(&options, &[("compose.yaml", &text)]).unwrap();
        assert_eq!(project.model["services"]["web"]["hostname"], expected, "{template}");
        assert_eq!(project.warnings, [""; 0], "{template}");
    }
}

#[test]
fn unset_variable_causes_one_warning() {
    let project = project(&[("compose.yaml", &web("hostname: a$B\nuser: ${B}"))]);
    let warning = r#"compose.yaml:4: The "B" variable is not set. Defaulting to a blank string."#;
    assert_eq!(project.warnings, [warning]);
    assert_eq!(project.model["services"]["web"]["hostname"], "a");
}

#[test]
fn env_file_syntax_is_that_of_compose() {
    let variables = r#"
# A comment
PLAIN = a b # a comment
export HASH=a#b
COLON: 1
EMPTY=
HOME
UNSET
DOUBLE="$PLAIN\n\"\$PLAIN\q" # a comment
SINGLE='$PLAIN\n\''
LINES="a
b"
"#;
    let project = project(&[("compose.yaml", &web("env_file: vars")), ("vars", variables)]);
    let expected = json!({
        "PLAIN": "a b", "HASH": "a#b", "COLON": "1", "EMPTY": "", "HOME": "/home/u",
        "DOUBLE": "a b\n\"$PLAIN\\q", "SINGLE": "$PLAIN\\n'", "LINES": "a\nb",
    });
    assert_eq!(project.model["services"]["web"]["environment"], expected);
    let location = project.location(&["services", "web", "environment", "COLON"]).unwrap();
    assert_eq!(location.to_string(), "vars:5");
}

#[test]
fn environment_beats_later_files_which_beat_earlier_ones() {
    let text = web("environment: [A=own, SHELL_VALUE, DOT_VALUE, UNSET]
env_file: [first, {path: second, format: raw}, {path: absent, required: false}]
build: {args: [DOT_VALUE, UNSET]}");
    let files = [
        ("compose.yaml", text.as_str()),
        (".env", "SHELL_VALUE=dot\nDOT_VALUE=$SHELL_VALUE!\nPRIVATE=1\n"),
        ("first", "A=1\nB=1\nC=$A\n"),
        ("second", "B='$A' # 2\n"),
    ];
    let project = load_with(&options(&[("SHELL_VALUE", "shell")]), &files).unwrap();
    let web = &project.model["services"]["web"];
    let expected = json!({
        "A": "own", "B": "'$A' # 2", "C": "own", "SHELL_VALUE": "shell", "DOT_VALUE": "shell!", "UNSET": null,
    });
    assert_eq!(web["environment"], expected);
    assert_eq!(web["build"]["args"], json!({"DOT_VALUE": "shell!"}));
    assert_eq!(web.get("env_file"), None);
}

#[test]
fn errors_in_variable_files_give_the_line_but_not_the_value() {
    for (variables, expected) in [
        ("A='a\nb'\nB=\"secret\n", ".env:3: unterminated quoted value of B"),
        ("\nA secret\n", ".env:2: a variable name cannot contain a space"),
        ("A$=secret\n", ".env:1: unexpected character '$' in a variable name"),
    ] {
        assert_eq!(error(&[("compose.yaml", &web("")), (".env", variables)]), expected);
    }
}

/// Compose reads UTF-16 only in Compose files.
#[test]
fn files_saved_on_windows_give_the_same_model() {
    let text = web("env_file: .env\nhostname: $A\nlabels:\n  note: |\n    é\n    b");
    let files = [("compose.yaml", text.as_str()), (".env", "A=1\nB=\"2\"\nC=\nHOME\n")];
    let expected = project(&files).model;
    let encodings: [fn(&str) -> Vec<u8>; 2] =
        [|text| text.into(), |text| text.encode_utf16().flat_map(u16::to_le_bytes).collect()];
    for encode in encodings {
        let saved = files.map(|(path, text)| {
            (format!("/app/{path}"), encode(&format!("\u{feff}{}", text.replace('\n', "\r\n"))))
        });
        assert_eq!(load(&options(&[]), &Memory::new(saved)).unwrap().model, expected);
    }
}

#[test]
fn env_file_in_another_encoding_is_rejected() {
    let with = |variables: &[u8]| {
        let files = [
            ("/app/compose.yaml", web("env_file: vars").into_bytes()),
            ("/app/vars", variables.into()),
        ];
        load(&options(&[]), &Memory::new(files.map(|(path, bytes)| (path.to_owned(), bytes))))
    };
    let project = with(b"A=\xc3\xb6\n").unwrap();
    assert_eq!(project.model["services"]["web"]["environment"]["A"], "ö");
    for variables in [b"\nA=\xf6", b"\n\xf6=A", b"\n# \xf6"] {
        let error = with(variables).unwrap_err().to_string();
        assert!(error.contains("vars:2: not text in UTF-8"), "{error}");
    }
}
