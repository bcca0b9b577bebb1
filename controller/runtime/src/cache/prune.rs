//! Omits fields while an object is decoded. Decoding the fields that a cache drops would take most of the time.

use rkube_api::json_scan::Scanner;
use serde::de::DeserializeOwned;
use serde_json::Result;
use std::borrow::Cow;

/// What to omit from a value; for a list, from each item.
#[derive(Clone, Copy, Debug)]
pub(super) enum Omit {
    /// The value itself.
    All,
    /// The whole item of a list, if it has this field.
    Item,
    /// The whole item of a list, if this field has one of these strings.
    ItemWith(&'static [&'static str]),
    /// Parts of these fields.
    Within(&'static [(&'static str, Omit)]),
}

impl Omit {
    const NOTHING: Omit = Omit::Within(&[]);
    /// Omits `managedFields`, which no cache keeps.
    pub(super) const MANAGED_FIELDS: Omit = Omit::Within(&[("managedFields", Omit::All)]);

    /// What to omit from `field`.
    fn of(self, field: &str) -> Omit {
        let Omit::Within(fields) = self else { return Omit::All };
        fields.iter().find(|(name, _)| *name == field).map_or(Omit::NOTHING, |(_, omit)| *omit)
    }

    /// Decodes a value without the omitted parts.
    pub(super) fn decode<T: DeserializeOwned>(self, json: &mut Scanner<'_>) -> Result<T> {
        serde_json::from_str(&self.text(json)?)
    }

    /// The text of a value without the omitted parts.
    pub(super) fn text(self, json: &mut Scanner<'_>) -> Result<String> {
        let mut text = String::with_capacity(1024);
        self.copy(json, &mut text).map(|_| text)
    }

    /// Appends a value without the omitted parts. Returns false for an item that is omitted as a whole.
    fn copy(self, json: &mut Scanner<'_>, out: &mut String) -> Result<bool> {
        match (self, json.peek()) {
            (Omit::Within([_, ..]), Some(b'{')) => return self.copy_fields(json, out),
            (Omit::Within([_, ..]), Some(b'[')) => self.copy_items(json, out)?,
            _ => out.push_str(json.raw()?),
        }
        Ok(true)
    }

    fn copy_items(self, json: &mut Scanner<'_>, out: &mut String) -> Result<()> {
        out.push('[');
        json.items(|json| {
            let start = out.len();
            if self.copy(json, out)? {
                out.push(',');
            } else {
                out.truncate(start);
            }
            Ok(())
        })?;
        close(out, ']');
        Ok(())
    }

    fn copy_fields(self, json: &mut Scanner<'_>, out: &mut String) -> Result<bool> {
        let mut stays = true;
        out.push('{');
        json.fields(|json, name| {
            let omit = self.of(&name);
            match omit {
                Omit::All => return json.raw().map(drop),
                Omit::Item => return json.raw().map(|value| stays &= value == "null"),
                Omit::ItemWith(values) => {
                    stays &= !json.clone().string().is_ok_and(|value| values.contains(&&*value));
                }
                Omit::Within(_) => {}
            }
            match name {
                // Only a name without escape sequences is borrowed.
                Cow::Borrowed(name) => out.extend(["\"", name, "\""]),
                Cow::Owned(name) => out.push_str(&serde_json::to_string(&name)?),
            }
            out.push(':');
            omit.copy(json, out).map(|_| out.push(','))
        })?;
        close(out, '}');
        Ok(stays)
    }
}

fn close(out: &mut String, bracket: char) {
    out.truncate(out.trim_end_matches(',').len());
    out.push(bracket);
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn without(omit: Omit, value: &Value) -> Value {
        omit.decode(&mut Scanner::new(&format!("{value:#}"))).unwrap()
    }

    #[test]
    fn fields_are_omitted_only_at_the_given_path() {
        const OMIT: Omit = Omit::Within(&[("a", Omit::Within(&[("x", Omit::All)]))]);
        let rest = json!({"x": [1, -2, 0.5, null, true, "\"ä\n,", [], {}], "\"": ","});
        let whole = json!({"a": [{"x": 1}, {"w": rest, "x": {}, "y": 2}], "x": rest});
        let pruned = json!({"a": [{}, {"w": rest, "y": 2}], "x": rest});
        assert_eq!(OMIT.text(&mut Scanner::new(&whole.to_string())).unwrap(), pruned.to_string());
        assert_eq!(without(OMIT, &whole), pruned);
    }

    #[test]
    fn list_items_with_the_given_field_are_omitted() {
        const OMIT: Omit = Omit::Within(&[("x", Omit::Item)]);
        let rest = |list: Value| without(OMIT, &list);
        let goes = json!({"w": 1, "x": {}, "y": 2});
        assert_eq!(rest(json!([goes])), json!([]));
        let list = json!([goes, {"w": 1}, goes, goes, {"x": null, "y": {"x": 1}}, goes]);
        assert_eq!(rest(list), json!([{"w": 1}, {"y": {"x": 1}}]));
    }

    #[test]
    fn list_items_with_the_given_values_are_omitted() {
        const OMIT: Omit = Omit::Within(&[("x", Omit::ItemWith(&["a", "b"]))]);
        let list = json!([{"x": "a"}, {"x": "c", "y": "a"}, {"x": ["a"]}, {"x": "b", "y": 1}]);
        assert_eq!(without(OMIT, &list), json!([{"x": "c", "y": "a"}, {"x": ["a"]}]));
    }
}
