//! Sections of a command that a closed terminal or pipe must not end, such as the changes of a Compose release.

use std::io::IsTerminal;
use std::sync::Once;
use tokio::sync::{RwLock, RwLockReadGuard};

/// The exit code of a process that SIGHUP has ended, as a shell reports it.
const HUNG_UP: i32 = 129;

/// Shared by the sections in progress. Signals concern the whole process.
static SECTIONS: RwLock<()> = RwLock::const_new(());

/// Lasts until it is dropped.
pub struct Section {
    _guard: RwLockReadGuard<'static, ()>,
}

impl Section {
    /// From the first call on, SIGHUP ends the process only after all sections, and only if it prints to a terminal. Under
    /// `nohup` it does not.
    pub async fn enter() -> Section {
        static HANDLER: Once = Once::new();
        HANDLER.call_once(|| {
            let hung_up = crate::platform::hung_up();
            let has_terminal = std::io::stdout().is_terminal();
            tokio::spawn(async move {
                hung_up.await;
                if has_terminal {
                    let _no_sections = SECTIONS.write().await;
                    std::process::exit(HUNG_UP);
                }
            });
        });
        Section { _guard: SECTIONS.read().await }
    }

    pub(crate) fn is_in_progress() -> bool {
        SECTIONS.try_write().is_err()
    }
}
