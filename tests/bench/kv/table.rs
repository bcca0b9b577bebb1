//! Prints the results table: the disk baseline, etcd and rkube side by side.

use crate::Target;

/// One row of the table.
pub struct Row {
    pub name: String,
    pub unit: &'static str,
    /// The disk baseline, where it applies.
    pub floor: Option<f64>,
    pub etcd: Option<f64>,
    pub rkube: Option<f64>,
    /// The target for rkube.
    pub goal: Option<Target>,
    pub note: String,
}

/// Prints the column headings.
pub fn heading() {
    println!(
        "{:<44} {:<5} {:>9} {:>9} {:>9} {:>6}  {:<12} verdict",
        "", "", "floor", "etcd", "rkube", "ratio", "goal"
    );
}

impl Row {
    pub fn print(&self) {
        let ratio = self.etcd.zip(self.rkube).map(|(etcd, rkube)| rkube / etcd);
        let ratio = ratio.map_or("-".into(), |r| format!("{r:.2}"));
        let goal = match &self.goal {
            Some(Target::Below(limit)) => format!("<= {}", number(Some(*limit))),
            Some(Target::Above(limit)) => format!(">= {}", number(Some(*limit))),
            None => String::new(),
        };
        println!(
            "{:<44} {:<5} {:>9} {:>9} {:>9} {ratio:>6}  {goal:<12} {:<7} {}",
            self.name,
            self.unit,
            number(self.floor),
            number(self.etcd),
            number(self.rkube),
            self.verdict(),
            self.note,
        );
    }

    fn verdict(&self) -> &'static str {
        match (self.rkube, &self.goal) {
            (Some(value), Some(target)) if target.is_met_by(value) => "met",
            (Some(_), Some(_)) => "MISSED",
            _ => "",
        }
    }
}

/// Formats a value, with fewer decimals for larger values.
fn number(value: Option<f64>) -> String {
    match value {
        None => "-".into(),
        Some(value) if value < 10.0 => format!("{value:.2}"),
        Some(value) if value < 100.0 => format!("{value:.1}"),
        Some(value) => format!("{value:.0}"),
    }
}
