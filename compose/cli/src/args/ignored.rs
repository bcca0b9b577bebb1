//! The flags of Docker Compose that concern only its own display and scheduling.

use clap::Args;
use rkube_cli::context::Context;

#[derive(Args, Debug)]
pub struct IgnoredFlags {
    #[arg(long, hide = true)]
    verbose: bool,
    #[arg(long, hide = true)]
    compatibility: bool,
    #[arg(long, hide = true, value_name = "COUNT", allow_negative_numbers = true)]
    parallel: Option<i32>,
}

impl IgnoredFlags {
    pub fn warn(&self, ctx: &Context) {
        let notes = [
            (self.verbose, "--verbose: ignored: `rkubectl -v 6` shows the requests"),
            (
                self.compatibility,
                "--compatibility: ignored: `deploy` always applies, and names have hyphens",
            ),
            (self.parallel.is_some(), "--parallel: ignored: the nodes limit how much runs at once"),
        ];
        notes.iter().filter(|(is_given, _)| *is_given).for_each(|(_, note)| ctx.io.warn(note));
    }
}
