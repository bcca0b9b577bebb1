//! Text with the colors and attributes of a terminal, in the form that `assets/ansi.js` draws.

use avt::ansi::{Function, SgrOp};
use avt::{Color, Parser, Pen};
use serde::{Serialize, Serializer};

/// A piece of text with one style.
#[derive(Debug, PartialEq, Serialize)]
pub struct Run {
    pub text: String,
    #[serde(flatten)]
    pub style: Style,
}

/// Appends text to the last run if that has the same style, and otherwise as a new run.
pub fn append(runs: &mut Vec<Run>, text: &str, style: Style) {
    match runs.last_mut() {
        Some(last) if last.style == style => last.text.push_str(text),
        _ => runs.push(Run { text: text.to_owned(), style }),
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Style {
    #[serde(skip_serializing_if = "Option::is_none")]
    foreground: Option<Paint>,
    #[serde(skip_serializing_if = "Option::is_none")]
    background: Option<Paint>,
    #[serde(skip_serializing_if = "is_false")]
    bold: bool,
    #[serde(skip_serializing_if = "is_false")]
    faint: bool,
    #[serde(skip_serializing_if = "is_false")]
    italic: bool,
    #[serde(skip_serializing_if = "is_false")]
    underline: bool,
    #[serde(skip_serializing_if = "is_false")]
    strikethrough: bool,
    #[serde(skip_serializing_if = "is_false")]
    inverse: bool,
}

fn is_false(value: &bool) -> bool {
    !value
}

impl From<&Pen> for Style {
    fn from(pen: &Pen) -> Self {
        Style {
            foreground: pen.foreground().map(Paint),
            background: pen.background().map(Paint),
            bold: pen.is_bold(),
            faint: pen.is_faint(),
            italic: pen.is_italic(),
            underline: pen.is_underline(),
            strikethrough: pen.is_strikethrough(),
            inverse: pen.is_inverse(),
        }
    }
}

impl Style {
    fn apply(&mut self, operation: SgrOp) {
        match operation {
            SgrOp::Reset => *self = Style::default(),
            SgrOp::SetBoldIntensity => self.bold = true,
            SgrOp::SetFaintIntensity => self.faint = true,
            SgrOp::ResetIntensity => {
                self.bold = false;
                self.faint = false;
            }
            SgrOp::SetItalic => self.italic = true,
            SgrOp::ResetItalic => self.italic = false,
            SgrOp::SetUnderline => self.underline = true,
            SgrOp::ResetUnderline => self.underline = false,
            SgrOp::SetStrikethrough => self.strikethrough = true,
            SgrOp::ResetStrikethrough => self.strikethrough = false,
            SgrOp::SetInverse => self.inverse = true,
            SgrOp::ResetInverse => self.inverse = false,
            SgrOp::SetForegroundColor(color) => self.foreground = Some(Paint(color)),
            SgrOp::ResetForegroundColor => self.foreground = None,
            SgrOp::SetBackgroundColor(color) => self.background = Some(Paint(color)),
            SgrOp::ResetBackgroundColor => self.background = None,
            SgrOp::SetBlink | SgrOp::ResetBlink => {}
        }
    }
}

/// A color that is serialized as a CSS value. The style sheet defines the first 16; the others are xterm's.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Paint(Color);

impl Serialize for Paint {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let [red, green, blue] = match self.0 {
            Color::Indexed(index @ 0..16) => {
                return serializer.collect_str(&format_args!("var(--ansi-{index})"));
            }
            Color::Indexed(index @ 16..232) => {
                [36, 6, 1].map(|unit| match (index - 16) / unit % 6 {
                    0 => 0,
                    level => 55 + 40 * level,
                })
            }
            Color::Indexed(gray) => [8 + 10 * (gray - 232); 3],
            Color::RGB(rgb) => [rgb.r, rgb.g, rgb.b],
        };
        serializer.collect_str(&format_args!("#{red:02x}{green:02x}{blue:02x}"))
    }
}

/// Interprets one line of a log. Styles are kept, text after a carriage return replaces the text before it, as in a
/// progress bar, and other control sequences are removed.
pub fn parse_line(line: &str) -> Vec<Run> {
    let mut runs = Vec::new();
    let mut style = Style::default();
    let mut has_returned = false;
    for function in Parser::new().feed(line) {
        match function {
            Function::Print(text) => {
                if std::mem::take(&mut has_returned) {
                    runs.clear();
                }
                append(&mut runs, &text, style);
            }
            Function::Ht => append(&mut runs, "\t", style),
            Function::Cr => has_returned = true,
            Function::Sgr(operations) => operations.as_slice().iter().for_each(|o| style.apply(*o)),
            _ => {}
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn styles_of_a_line_become_css_values() {
        let line = "\x1b[1;31ma\x1b[0mb\x1b[38;5;231;48;5;67mc\x1b[38;2;1;2;3;48;5;255md";
        let expected = json!([
            {"text": "a", "foreground": "var(--ansi-1)", "bold": true},
            {"text": "b"},
            {"text": "c", "foreground": "#ffffff", "background": "#5f87af"},
            {"text": "d", "foreground": "#010203", "background": "#eeeeee"},
        ]);
        assert_eq!(json!(parse_line(line)), expected);
    }

    #[test]
    fn other_control_sequences_are_removed_from_a_line() {
        let line = "10%\r\x1b[2K\x1b]0;title\x07\x1b]8;;http://a\x1b\\<b>\0\t\u{9b}2J100%\r\x1b[3";
        assert_eq!(json!(parse_line(line)), json!([{"text": "<b>\t100%"}]));
    }
}
