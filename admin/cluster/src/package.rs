//! Selects the package for a machine, uploads it, and installs it.

use super::facts::PACKAGE_DIR;
use super::machine::Machine;
use rkube_cli::error::{Error, Result};
use std::path::{Path, PathBuf};

/// Unlike /tmp, only root can write there, and programs may run.
const STAGE: &str = "/var/lib/rkube-setup";

#[derive(clap::Args, Debug)]
pub struct Packages {
    /// Package of rkube, or a directory of them; may be repeated for several architectures. Defaults to the output of
    /// `make package` if rkubectl is in a checkout, and otherwise to the working directory
    #[arg(long, value_name = "PATH")]
    package: Vec<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Format {
    Deb,
    Rpm,
    Tar,
}

/// A package that is unpacked on a machine.
pub struct Staged {
    format: Format,
    /// As members report it: `0.2.0+85ef82b7c0de`.
    pub version: String,
}

impl Format {
    fn extension(self) -> &'static str {
        match self {
            Format::Deb => "deb",
            Format::Rpm => "rpm",
            Format::Tar => "tar.gz",
        }
    }

    /// The formats that suit a machine, the best first. An upgrade keeps the service's directory.
    fn of(machine: &Machine) -> Vec<Format> {
        let mut formats = Vec::new();
        if machine.package_manager.ends_with("apt-get") {
            formats.push(Format::Deb);
        } else if machine.package_manager.ends_with("dnf") {
            formats.push(Format::Rpm);
        }
        match &machine.facts.service {
            None => formats.push(Format::Tar),
            Some(service) if service.directory == PACKAGE_DIR => {}
            Some(_) => return vec![Format::Tar],
        }
        formats
    }
}

fn select<'a>(
    files: &'a [PathBuf],
    formats: &[Format],
    architecture: &str,
) -> Result<(&'a Path, Format)> {
    let debian = architecture.replace("x86_64", "amd64").replace("aarch64", "arm64");
    let ending = |format: Format| match format {
        Format::Deb => format!("_{debian}.deb"),
        Format::Rpm => format!(".{architecture}.rpm"),
        Format::Tar => format!("-linux-{architecture}.tar.gz"),
    };
    for format in formats {
        let is_suitable = |file: &&PathBuf| {
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            (name.starts_with("rkube_") || name.starts_with("rkube-"))
                && name.ends_with(&ending(*format))
        };
        match Vec::from_iter(files.iter().filter(is_suitable))[..] {
            [] => {}
            [only] => return Ok((only, *format)),
            [first, second, ..] => {
                return Err(Error::msg(format!(
                    "both {} and {} suit it; choose with --package",
                    first.display(),
                    second.display()
                )));
            }
        }
    }
    let names = Vec::from_iter(formats.iter().map(|format| format!("rkube*{}", ending(*format))));
    Err(Error::msg(format!(
        "it needs a package {}; build it with `make package`, or name it with --package",
        names.join(" or ")
    )))
}

/// The output of `make package` if rkubectl is in a checkout, and otherwise the working directory.
fn default_places() -> Result<Vec<PathBuf>> {
    let program = std::env::current_exe()?;
    let mut places = Vec::new();
    if let Some(target) = program.ancestors().find(|dir| dir.ends_with("target")) {
        let outputs = ["package", "package-amd64", "package-arm64"].map(|name| target.join(name));
        places.extend(outputs.into_iter().filter(|dir| dir.is_dir()));
    }
    if places.is_empty() {
        places.push(".".into());
    }
    Ok(places)
}

/// The entries of a directory, or else the file itself.
fn files_at(place: &Path) -> std::io::Result<Vec<PathBuf>> {
    if !place.metadata()?.is_dir() {
        return Ok(vec![place.into()]);
    }
    place.read_dir()?.map(|entry| Ok(entry?.path())).collect()
}

impl Packages {
    fn files(&self) -> Result<Vec<PathBuf>> {
        let places = if self.package.is_empty() { default_places()? } else { self.package.clone() };
        let mut files = Vec::new();
        for place in places {
            let found = files_at(&place)
                .map_err(|error| Error::msg(format!("{}: {error}", place.display())))?;
            files.extend(found);
        }
        files.sort();
        files.dedup();
        Ok(files)
    }

    /// Uploads and unpacks the machine's package, which changes nothing that runs.
    pub async fn stage(&self, machine: &Machine) -> Result<Staged> {
        let files = self.files()?;
        let ssh = &machine.ssh;
        let (file, format) = select(&files, &Format::of(machine), &machine.architecture)
            .map_err(|why| ssh.error(&why.unprefixed()))?;
        ssh.progress(&format!("uploading {}", file.display()));
        let unpack = match format {
            Format::Deb => "dpkg-deb --extract rkube.deb .",
            Format::Rpm => "rpm2archive - <rkube.rpm | tar -xz",
            Format::Tar => "mkdir usr; tar -xzf rkube.tar.gz -C usr --strip-components=1",
        };
        let extension = format.extension();
        let script = format!(
            "rm -rf {STAGE}; mkdir -m 755 {STAGE}; cd {STAGE}; cat >rkube.{extension}; {unpack}; usr/bin/rkube --version"
        );
        let version = ssh.feed(&script, tokio::fs::File::open(file).await?).await?;
        let version =
            version.trim().trim_start_matches("rkube ").replace(" (", "+").replace(')', "");
        Ok(Staged { format, version })
    }
}

/// Removes what [`Packages::stage`] has uploaded. The next upload also does, so a failure is harmless.
pub async fn clean<'a>(machines: impl IntoIterator<Item = &'a Machine>) {
    let script = &format!("rm -rf {STAGE}");
    futures::future::join_all(machines.into_iter().map(|machine| machine.ssh.run(script))).await;
}

impl Staged {
    /// The uploaded `rkube`, for checks.
    pub fn unpacked(&self) -> String {
        format!("{}/rkube", self.unpacked_dir())
    }

    pub fn unpacked_dir(&self) -> String {
        format!("{STAGE}/usr/bin")
    }

    /// Whether [`Self::install`] also installs containerd and the other programs.
    pub fn has_dependencies(&self) -> bool {
        self.format != Format::Tar
    }

    /// The `rkube` that installs or upgrades the service.
    pub fn program(&self) -> String {
        if self.has_dependencies() { "/usr/bin/rkube".into() } else { self.unpacked() }
    }

    /// Installs the package, which restarts nothing. The output goes to a file, so that the package manager completes
    /// after the connection is lost.
    pub async fn install(&self, machine: &Machine) -> Result<()> {
        // Only rpm replaces a package whatever its version, and only dnf installs new dependencies.
        let upgrade = "rpm -U --force rkube.rpm || { rpm -qp --requires rkube.rpm | grep -v '^rpmlib(' | \
            xargs -d '\\n' dnf -y install && rpm -U --force rkube.rpm; }";
        let script = match self.format {
            // The versions of two commits have no order.
            Format::Deb => apt_install("--reinstall --allow-downgrades ./rkube.deb"),
            Format::Rpm => {
                format!("if rpm -q rkube; then {upgrade}; else dnf -y install ./rkube.rpm; fi")
            }
            Format::Tar => return Ok(()),
        };
        machine.ssh.progress(&format!("installing the package of {}", self.version));
        machine
            .ssh
            .run(&format!("cd {STAGE}; ({script}) >log 2>&1 || {{ tail -n 15 log >&2; exit 1; }}"))
            .await
            .map(drop)
    }
}

/// The script that installs packages, and updates the lists if necessary. A new machine is often busy with automatic updates.
fn apt_install(arguments: &str) -> String {
    let apt = "apt-get -y -o DPkg::Lock::Timeout=600";
    let install = format!("{apt} install --no-remove {arguments}");
    // That timeout does not apply to the lock on the lists.
    let update = format!(
        "for attempt in $(seq 120); do output=$(LC_ALL=C {apt} update 2>&1) && break; \
         case $output in *'Could not get lock'*) sleep 5;; *) break;; esac; done; echo \"$output\""
    );
    format!("export DEBIAN_FRONTEND=noninteractive; {install} || {{ {update}; {install}; }}")
}

pub async fn install_from_distribution(machine: &Machine, package: &str) -> Result<()> {
    let script = match machine.package_manager.as_str() {
        "" => return Err(machine.ssh.error(&format!("install {package}, and repeat the command"))),
        manager if manager.ends_with("apt-get") => {
            apt_install(&format!("--no-install-recommends {package}"))
        }
        _ => format!("dnf -y install {package}"),
    };
    machine.ssh.run(&script).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn package_is_selected_by_architecture_and_format() {
        let names = "rkube_1_amd64.deb rkube-1-linux-aarch64.tar.gz rkube-1-1.x86_64.rpm rkube-2-1.x86_64.rpm \
            rkubectl-1-linux-x86_64.tar.gz";
        let files = Vec::from_iter(names.split(' ').map(PathBuf::from));
        let chosen = |first, architecture| {
            let found = select(&files, &[first, Format::Tar], architecture);
            found.map_or_else(|why| why.unprefixed(), |(file, _)| file.display().to_string())
        };
        assert_eq!(chosen(Format::Deb, "x86_64"), "rkube_1_amd64.deb");
        assert_eq!(chosen(Format::Deb, "aarch64"), "rkube-1-linux-aarch64.tar.gz");
        assert!(chosen(Format::Rpm, "x86_64").starts_with("both"));
        assert!(
            chosen(Format::Tar, "x86_64")
                .starts_with("it needs a package rkube*-linux-x86_64.tar.gz")
        );
    }
}
