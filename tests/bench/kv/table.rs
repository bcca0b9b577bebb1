//! Prints the results table: the disk baseline, etcd and rkube side by side.

use crate::Target;

/// One row of the table.
pub struct Row {
    pub name: String,
    pub unit: &'static str,
    /// The disk baseline, where it applies.
    pub floor: Option<f64>,
    pub etcd: f64,
    pub rkube: f64,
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
        let ratio = self.rkube / self.etcd;
        let goal = match &self.goal {
            Some(Target::Below(limit)) => format!("<= {}", number(*limit)),
            Some(Target::Above(limit)) => format!(">= {}", number(*limit)),
            None => String::new(),
        };
        println!(
            "{:<44} {:<5} {:>9} {:>9} {:>9} {ratio:>6.2}  {goal:<12} {:<7} {}",
            self.name,
            self.unit,
            self.floor.map_or_else(|| "-".into(), number),
            number(self.etcd),
            number(self.rkube),
            self.verdict(),
            self.note,
        );
    }

    fn verdict(&self) -> &'static str {
        match &self.goal {
            Some(target) if target.is_met_by(self.rkube) => "met",
            Some(_) => "MISSED",
            None => "",
        }
    }
}

/// Formats a value, with fewer decimals for larger values.
fn number(value: f64) -> String {
    match value {
        _ if value < 10.0 => format!("{value:.2}"),
        _ if value < 100.0 => format!("{value:.1}"),
        _ => format!("{value:.0}"),
    }
}
