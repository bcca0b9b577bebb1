//! Turns the records of a CRI log into lines of output.

use super::Secrets;

/// Longer lines are split.
const MAX_LINE_BYTES: usize = 64 << 10;

/// The unfinished lines of standard output and standard error.
pub struct Lines<'a> {
    secrets: &'a Secrets,
    partial: [Vec<u8>; 2],
}

impl<'a> Lines<'a> {
    pub fn new(secrets: &'a Secrets) -> Self {
        Self { secrets, partial: Default::default() }
    }

    /// Adds a record of the form `TIME STREAM TAG TEXT`, and returns the line that it completes.
    pub fn push(&mut self, record: &[u8]) -> Option<String> {
        let mut fields =
            record.strip_suffix(b"\n").unwrap_or(record).splitn(4, |byte| *byte == b' ');
        let stream = fields.nth(1)?;
        let tag = fields.next()?;
        let line = &mut self.partial[usize::from(stream == b"stderr")];
        line.extend(fields.next().unwrap_or_default());
        if !tag.starts_with(b"P") {
            return Some(self.secrets.mask(&std::mem::take(line)));
        }
        if line.len() < MAX_LINE_BYTES + self.secrets.longest() {
            return None;
        }
        // The end may be the beginning of a secret, so it waits for the next record.
        let mut masked = self.secrets.mask(line);
        let end = masked.floor_char_boundary(masked.len().saturating_sub(self.secrets.longest()));
        *line = masked.split_off(end).into_bytes();
        Some(masked)
    }

    /// The lines that have no end.
    pub fn finish(self) -> Vec<String> {
        self.partial
            .iter()
            .filter(|line| !line.is_empty())
            .map(|line| self.secrets.mask(line))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::secrets::tests::secrets;

    fn lines(records: &[&str]) -> Vec<String> {
        let secrets = secrets("hunter2");
        let mut lines = Lines::new(&secrets);
        let complete =
            Vec::from_iter(records.iter().filter_map(|record| lines.push(record.as_bytes())));
        [complete, lines.finish()].concat()
    }

    #[test]
    fn partial_records_are_joined_for_each_stream() {
        let records = [
            "t stdout P a hun\n",
            "t stderr F  b\n",
            "t stdout F ter2\n",
            "t stdout F \n",
            "t stderr P c\n",
        ];
        assert_eq!(lines(&records), [" b", "a ****", "", "c"]);
    }

    #[test]
    fn secret_is_masked_where_a_long_line_is_split() {
        let filler = "x".repeat(MAX_LINE_BYTES + 10);
        let lines = lines(&[&format!("t stdout P {filler}hun\n"), "t stdout F ter2\n"]);
        assert_eq!((lines.len(), lines.concat()), (2, filler + "****"));
    }
}
