//! Omits fields while an object is decoded. Decoding the fields that a cache drops would take most of the time.

use serde::Serialize;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess,
    Visitor,
};
use std::fmt;

/// What to omit from a value; for a list, from each item.
#[derive(Clone, Copy, Debug)]
pub(super) enum Omit {
    /// The value itself.
    All,
    /// The whole item of a list, if it has this field.
    Item,
    /// Parts of these fields.
    Within(&'static [(&'static str, Omit)]),
}

impl Omit {
    const NOTHING: Omit = Omit::Within(&[]);
    /// Omits `managedFields`, which no cache keeps.
    pub(super) const MANAGED_FIELDS: Omit = Omit::Within(&[("managedFields", Omit::All)]);

    /// What to omit from `field`.
    pub(super) fn of(self, field: &str) -> Omit {
        let Omit::Within(fields) = self else { return Omit::All };
        fields.iter().find(|(name, _)| *name == field).map_or(Omit::NOTHING, |(_, omit)| *omit)
    }

    /// Decodes a value without the omitted parts.
    pub(super) fn decode<'de, T: DeserializeOwned, D: Deserializer<'de>>(
        self,
        source: D,
    ) -> Result<T, D::Error> {
        let mut json = Vec::with_capacity(4096);
        self.copy_to(&mut json).deserialize(source)?;
        decode(&json).map_err(D::Error::custom)
    }

    /// Appends a value to `json` without the omitted parts.
    pub(super) fn copy_to<'de>(self, json: &mut Vec<u8>) -> impl DeserializeSeed<'de, Value = ()> {
        Copier { omit: self, json }
    }
}

/// Decodes via `str`, as responses are decoded, because a type's decoder is compiled once per source type.
pub(super) fn decode<T: DeserializeOwned>(json: &[u8]) -> serde_json::Result<T> {
    serde_json::from_str(str::from_utf8(json).map_err(serde_json::Error::custom)?)
}

struct Copier<'a> {
    omit: Omit,
    json: &'a mut Vec<u8>,
}

impl Copier<'_> {
    fn write<E: Error>(&mut self, scalar: impl Serialize) -> Result<(), E> {
        serde_json::to_writer(&mut *self.json, &scalar).map_err(E::custom)
    }

    fn below(&mut self, omit: Omit) -> Copier<'_> {
        Copier { omit, json: self.json }
    }

    fn close(self, bracket: u8) {
        self.json.pop_if(|last| *last == b',');
        self.json.push(bracket);
    }
}

impl<'de> DeserializeSeed<'de> for Copier<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, source: D) -> Result<(), D::Error> {
        source.deserialize_any(self)
    }
}

macro_rules! scalars {
    ($($visit:ident: $scalar:ty),*) => {$(
        fn $visit<E: Error>(mut self, scalar: $scalar) -> Result<(), E> {
            self.write(scalar)
        }
    )*};
}

impl<'de> Visitor<'de> for Copier<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    scalars!(visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_f64: f64, visit_str: &str);

    fn visit_unit<E: Error>(mut self) -> Result<(), E> {
        self.write(())
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<(), A::Error> {
        self.json.push(b'[');
        let mut start = self.json.len();
        while items.next_element_seed(self.below(self.omit))?.is_some() {
            if self.json.len() > start {
                self.json.push(b',');
                start = self.json.len();
            }
        }
        self.close(b']');
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> Result<(), A::Error> {
        let (start, mut stays) = (self.json.len(), true);
        self.json.push(b'{');
        while let Some(omit) = fields.next_key_seed(Name(self.below(self.omit)))? {
            match omit {
                Omit::All => _ = fields.next_value::<IgnoredAny>()?,
                Omit::Item => stays &= fields.next_value::<Option<IgnoredAny>>()?.is_none(),
                Omit::Within(_) => {
                    self.json.push(b':');
                    fields.next_value_seed(self.below(omit))?;
                    self.json.push(b',');
                }
            }
        }
        match stays {
            true => self.close(b'}'),
            false => self.json.truncate(start),
        }
        Ok(())
    }
}

/// Copies the name of a field that is kept, and returns what to omit from its value.
struct Name<'a>(Copier<'a>);

impl<'de> DeserializeSeed<'de> for Name<'_> {
    type Value = Omit;

    fn deserialize<D: Deserializer<'de>>(self, source: D) -> Result<Omit, D::Error> {
        source.deserialize_str(self)
    }
}

impl Visitor<'_> for Name<'_> {
    type Value = Omit;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a field's name")
    }

    fn visit_str<E: Error>(mut self, name: &str) -> Result<Omit, E> {
        match self.0.omit.of(name) {
            omit @ Omit::Within(_) => self.0.write(name).map(|()| omit),
            omit => Ok(omit),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn fields_are_omitted_only_at_the_given_path() {
        const OMIT: Omit = Omit::Within(&[("a", Omit::Within(&[("x", Omit::All)]))]);
        let rest = json!({"x": [1, -2, 0.5, null, true, "\"ä\n,", [], {}], "\"": ","});
        let whole = json!({"a": [{"x": 1}, {"w": rest, "x": {}, "y": 2}], "x": rest});
        let pruned = json!({"a": [{}, {"w": rest, "y": 2}], "x": rest});
        let mut json = Vec::new();
        OMIT.copy_to(&mut json).deserialize(&whole).unwrap();
        assert_eq!(String::from_utf8(json).unwrap(), pruned.to_string());
        assert_eq!(OMIT.decode::<serde_json::Value, _>(&whole).unwrap(), pruned);
    }

    #[test]
    fn list_items_with_the_given_field_are_omitted() {
        const OMIT: Omit = Omit::Within(&[("x", Omit::Item)]);
        let rest = |list: serde_json::Value| OMIT.decode::<serde_json::Value, _>(list).unwrap();
        let goes = json!({"w": 1, "x": {}, "y": 2});
        assert_eq!(rest(json!([goes])), json!([]));
        let list = json!([goes, {"w": 1}, goes, goes, {"x": null, "y": {"x": 1}}, goes]);
        assert_eq!(rest(list), json!([{"w": 1}, {"y": {"x": 1}}]));
    }
}
