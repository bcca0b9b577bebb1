//! The flags of `console`. The crate `rkube-console` implements the command.

#[derive(clap::Args, Debug)]
pub struct ConsoleArgs {
    /// Port on 127.0.0.1; 0 selects a free one
    #[arg(long, short = 'p', default_value_t = 0)]
    pub port: u16,
    /// Print the link without opening a browser
    #[arg(long)]
    pub no_browser: bool,
}
