//! Chooses the passphrase of `cluster backup`. It is replaced only on request, because earlier backups need it.

use super::machine::{Machine, words};
use super::site::Site;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::io::read_text;
use rkube_cli::values::random_hex;
use rkube_process::file;
use rkube_wire::backups::{ONLY_FIRST_LINE, has_further_lines, passphrase_in};
use rkube_wire::volumes::settings::Key;
use std::path::Path;

const CHANGE: &str =
    "--change-passphrase replaces it, after which the earlier backups are no longer listed";

/// Reads a passphrase file on this computer.
pub fn read_file(path: &Path) -> Result<String> {
    read_text(path).map_err(|error| Error::msg(format!("{}: {error}", path.display())))
}

/// What a cluster has of its passphrase.
pub struct KnownPassphrase {
    /// The key of the backups of volumes, which outlives the members that have the passphrase.
    key: Option<Key>,
    on_members: Vec<String>,
}

/// The passphrase that a member uses.
pub async fn read_from(member: &Machine) -> Result<Option<String>> {
    let Some(file) = member.facts.settings["backup-passphrase-file"].as_str() else {
        return Ok(None);
    };
    let encoded = member.ssh.run(&format!("base64 {}", words([file]))).await?;
    let invalid = || member.ssh.error(&format!("{file} is not a text file"));
    let bytes = super::site::from_base64(&encoded).ok_or_else(invalid)?;
    let text = rkube_api::text::decode(&bytes).map_err(|_| invalid())?;
    Ok(Some(passphrase_in(&text).into()))
}

impl KnownPassphrase {
    pub async fn read(site: &Site, members: &[Machine]) -> Result<Self> {
        let mut on_members = Vec::new();
        for member in members {
            on_members.extend(read_from(member).await?);
        }
        let key = site.volume_backups().await?.map(|settings| settings.key);
        Ok(KnownPassphrase { key, on_members })
    }

    fn has_backups(&self) -> bool {
        self.key.is_some() || !self.on_members.is_empty()
    }

    fn is_current(&self, passphrase: &str) -> bool {
        match &self.key {
            Some(key) => *key == Key::of(passphrase),
            None => self.on_members.iter().any(|known| known == passphrase),
        }
    }

    /// Returns the passphrase in a file. A missing file receives the cluster's passphrase, or a new one.
    pub fn choose(&self, ctx: &Context, path: &Path, may_change: bool) -> Result<String> {
        let shown = path.display();
        if !path.try_exists()? {
            let content = self.content_of_new_file(may_change)?;
            file::write(path, format!("{content}\n").as_bytes(), file::PRIVATE)?;
            ctx.io.line(format!("Wrote the passphrase to {shown}. Keep a copy: backups cannot be restored without it."));
        }
        let text = read_file(path)?;
        let passphrase = passphrase_in(&text);
        let is_current = self.is_current(passphrase);
        if has_further_lines(&text) {
            let message = format!("{shown}: {ONLY_FIRST_LINE}");
            if !is_current {
                return Err(Error::msg(message));
            }
            ctx.io.warn(&message);
        }
        if self.has_backups() && !is_current {
            if !may_change {
                return Err(Error::msg(format!(
                    "the cluster's backups have another passphrase than {shown}; name the file that has it, or a new file \
                     to get it from a member. {CHANGE}"
                )));
            }
            ctx.io.warn("the passphrase changes; keep the earlier one, without which the earlier backups cannot be restored");
        }
        Ok(passphrase.into())
    }

    fn content_of_new_file(&self, may_change: bool) -> Result<String> {
        if may_change || !self.has_backups() {
            return Ok(random_hex::<20>());
        }
        let current = self.on_members.iter().find(|passphrase| self.is_current(passphrase));
        current.cloned().ok_or_else(|| {
            Error::msg(format!(
                "the cluster's backups have a passphrase that no member has; name the file that has it. {CHANGE}"
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_file_gets_a_new_passphrase_only_without_backups_or_on_request() {
        const RIGHT: &str = "correct horse battery";
        let key = Key::of(RIGHT);
        let known = |has_key: bool, on_members: &[&str]| KnownPassphrase {
            key: has_key.then(|| key.clone()),
            on_members: on_members.iter().map(|text| text.to_string()).collect(),
        };
        assert!(known(true, &[]).content_of_new_file(false).is_err());
        assert!(known(true, &[]).is_current(RIGHT));
        assert_eq!(known(true, &["another", RIGHT]).content_of_new_file(false).unwrap(), RIGHT);
        assert_eq!(known(false, &[RIGHT]).content_of_new_file(false).unwrap(), RIGHT);
        assert_ne!(known(false, &[RIGHT]).content_of_new_file(true).unwrap(), RIGHT);
        assert!(known(false, &[]).content_of_new_file(false).is_ok());
    }
}
