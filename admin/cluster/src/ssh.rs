//! Runs shell scripts as root on a machine.
//!
//! The remote command is always the same. The password of sudo, the script and the script's input follow on stdin, so
//! no secret is in a command line, and the login shell of the user does not matter.

use rkube_cli::error::{Error, Result};
use rkube_cli::io::Io;
use rkube_cli::password;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use tokio::process::Command;

/// What precedes this line is from the user's shell profile.
const MARKER: &str = "rkube-begins";
const SHELL: &str = r#"sh -ec 'read -r script; echo; echo rkube-begins; PATH=$PATH:/usr/sbin:/sbin; eval "$script"'"#;
const PASSWORD_VARIABLE: &str = "RKUBE_SUDO_PASSWORD";
const MAX_OUTPUT_BYTES: u64 = 256 << 20;

/// Connects to machines, and remembers the password of sudo between them.
pub struct Login {
    io: Io,
    password: Mutex<Option<String>>,
}

pub struct Ssh {
    pub destination: String,
    options: Vec<String>,
    /// The command that makes the shell run as root.
    sudo: &'static str,
    password: Option<String>,
    io: Io,
}

impl Login {
    pub fn new(io: &Io) -> Self {
        Login { io: io.clone(), password: Mutex::new(std::env::var(PASSWORD_VARIABLE).ok()) }
    }

    /// ssh and this function may prompt on the terminal, so call it for one machine at a time.
    pub async fn connect(&self, destination: &str) -> Result<Ssh> {
        let options = options(&configuration(destination).await?);
        let destination = destination.to_owned();
        let io = self.io.clone();
        let mut ssh = Ssh { destination, options, sudo: "", password: None, io };
        let probe = "if [ $(id -u) = 0 ]; then echo root; elif ! command -v sudo >/dev/null; then echo none; \
            elif sudo -k -n true 2>/dev/null; then echo free; fi";
        match ssh.run(probe).await?.trim() {
            "root" => {}
            "free" => ssh.sudo = "sudo -n ",
            "none" => return Err(ssh.error("the user is not root, and sudo is missing")),
            _ => {
                ssh.password = Some(self.password_for(&ssh).await?);
                ssh.sudo = "sudo -k -S -p '' ";
            }
        }
        Ok(ssh)
    }

    async fn password_for(&self, ssh: &Ssh) -> Result<String> {
        let check = async |password: &str| {
            ssh.feed("sudo -k -S -p '' true", format!("{password}\n").as_bytes()).await
        };
        let known = self.password.lock().ok().and_then(|known| known.clone());
        let failure = match known {
            Some(known) => match check(&known).await {
                Ok(_) => return Ok(known),
                Err(error) => error,
            },
            None => ssh.error(&format!(
                "sudo needs a password; use a terminal, or set {PASSWORD_VARIABLE}"
            )),
        };
        let prompt = format!("sudo password on {}: ", ssh.destination);
        let Some(typed) = password::prompt(&self.io, &prompt)? else { return Err(failure) };
        check(&typed).await?;
        if let Ok(mut known) = self.password.lock() {
            *known = Some(typed.clone());
        }
        Ok(typed)
    }
}

/// The settings of `ssh_config` for a destination, one lowercase keyword and its value on each line.
async fn configuration(destination: &str) -> Result<String> {
    // Destinations also come from the cluster, and ssh may pass one to the shell of a ProxyCommand.
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.@:/[]".contains(c);
    if destination.is_empty() || destination.starts_with('-') || !destination.chars().all(is_plain)
    {
        return Err(Error::msg(format!("{destination:?} is not a destination of ssh")));
    }
    let output = Command::new("ssh").args(["-G", destination]).stdin(Stdio::null()).output().await;
    let output = output.map_err(|error| {
        Error::msg(format!("failed to run ssh, which OpenSSH provides: {error}"))
    })?;
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into())
    } else {
        Err(Error::msg(format!(
            "{destination}: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        )))
    }
}

fn setting<'a>(configuration: &'a str, keyword: &str) -> Option<&'a str> {
    configuration.lines().find_map(|line| line.strip_prefix(keyword)?.strip_prefix(' '))
}

/// The host name or address to which ssh connects.
pub async fn host(destination: &str) -> Result<String> {
    Ok(setting(&configuration(destination).await?, "hostname").unwrap_or(destination).into())
}

/// Timeouts, and one connection for all scripts, unless the user has chosen otherwise.
fn options(configuration: &str) -> Vec<String> {
    let is_unset = |keyword: &str| match setting(configuration, keyword) {
        None | Some("none" | "0") => true,
        // That is the default of Debian's ssh in batch mode.
        Some("300") => {
            keyword == "serveraliveinterval" && setting(configuration, "batchmode") == Some("yes")
        }
        Some(_) => false,
    };
    let mut options = vec!["RemoteCommand=none".into(), "ClearAllForwardings=yes".into()];
    let timeouts =
        ["connecttimeout", "serveraliveinterval"].into_iter().filter(|name| is_unset(name));
    options.extend(timeouts.map(|name| format!("{name}=15")));
    // The path of a socket is limited to about 100 bytes, and ssh adds 64.
    let dir = std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".ssh"));
    if cfg!(unix)
        && let Some(dir) = dir
        && dir.is_dir()
        && dir.as_os_str().len() < 38
        && is_unset("controlpath")
    {
        let path = format!("ControlPath=\"{}/rkube-%C\"", dir.display());
        options.extend([path, "ControlMaster=auto".into(), "ControlPersist=60".into()]);
    }
    options
}

impl Ssh {
    pub fn error(&self, message: &str) -> Error {
        Error::msg(format!("{}: {message}", self.destination))
    }

    /// Reports progress.
    pub fn progress(&self, message: &str) {
        self.io.line(format!("{}: {message}", self.destination));
    }

    pub fn warn(&self, message: &str) {
        self.io.warn(&format!("{}: {message}", self.destination));
    }

    /// Returns what a script prints. It is one line, and ends at the first command that fails.
    pub async fn run(&self, script: &str) -> Result<String> {
        self.feed(script, tokio::io::empty()).await
    }

    pub async fn feed(&self, script: &str, input: impl AsyncRead + Unpin) -> Result<String> {
        let mut output = String::new();
        self.exchange(script, input, |line| output.extend([line, "\n"])).await.map(|()| output)
    }

    /// Shows what a script prints, while it runs.
    pub async fn show(&self, script: &str) -> Result<()> {
        self.show_without(script, "").await
    }

    /// Like [`Self::show`], but removes a text from each line.
    pub async fn show_without(&self, script: &str, omitted: &str) -> Result<()> {
        let script = format!("exec 2>&1; {script}");
        self.exchange(&script, tokio::io::empty(), |line| self.progress(&line.replace(omitted, "")))
            .await
    }

    /// Like [`Self::show`], but returns the line with which rkubectl reports an error, instead of showing it.
    pub async fn show_progress(&self, script: &str) -> Result<()> {
        let script = format!("exec 2>&1; {script}");
        let mut reported = None;
        let on_line = |line: &str| match line.strip_prefix("error: ") {
            Some(message) => reported = Some(Error::msg(message)),
            None => self.progress(line),
        };
        let result = self.exchange(&script, tokio::io::empty(), on_line).await;
        result.map_err(|error| reported.unwrap_or(error))
    }

    async fn exchange(
        &self,
        script: &str,
        input: impl AsyncRead + Unpin,
        mut on_line: impl FnMut(&str),
    ) -> Result<()> {
        if script.contains(['\n', '\0']) {
            return Err(self.error("an argument contains a line break"));
        }
        let mut command = Command::new("ssh");
        command.args(self.options.iter().flat_map(|option| ["-o", option]));
        command.args(["-T", &self.destination, &format!("{}{SHELL}", self.sudo)]);
        command.env_remove(PASSWORD_VARIABLE).kill_on_drop(true);
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let (Some(mut stdin), Some(stdout), Some(stderr)) =
            (child.stdin.take(), child.stdout.take(), child.stderr.take())
        else {
            return Err(self.error("failed to open the streams of ssh"));
        };
        let head = match &self.password {
            Some(password) => format!("{password}\n{script}\n"),
            None => format!("{script}\n"),
        };
        let write =
            async move { tokio::io::copy(&mut head.as_bytes().chain(input), &mut stdin).await };
        let mut last_before_marker = String::new();
        let read = async {
            let mut lines = BufReader::new(stdout.take(MAX_OUTPUT_BYTES)).split(b'\n');
            let mut has_begun = false;
            while let Some(line) = lines.next_segment().await? {
                let line = String::from_utf8_lossy(&line);
                if has_begun {
                    on_line(&line);
                } else if line == MARKER {
                    has_begun = true;
                    last_before_marker.clear();
                } else if !line.trim().is_empty() {
                    last_before_marker = line.trim().into();
                }
            }
            std::io::Result::Ok(has_begun)
        };
        let mut errors = Vec::new();
        let mut stderr = stderr.take(MAX_OUTPUT_BYTES);
        let (written, has_begun, _) = tokio::join!(write, read, stderr.read_to_end(&mut errors));
        let status = child.wait().await?;
        let errors = String::from_utf8_lossy(&errors).replace('\r', "");
        // The forced command of a cloud image's key for root prints which user to use instead.
        let errors = format!("{errors}{last_before_marker}");
        if status.success() && has_begun? {
            written?;
            return Ok(());
        }
        match errors.trim() {
            "" => Err(self.error(&format!("a command failed ({status})"))),
            message => Err(self.error(message)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn destination_cannot_be_an_option_or_a_command() {
        for destination in ["", "-oProxyCommand=id", "a;id", "$(id)", "a b"] {
            let error = configuration(destination).await.unwrap_err().to_string();
            assert!(error.ends_with("is not a destination of ssh"), "{error}");
        }
    }

    #[test]
    fn dead_connection_is_detected_unless_the_user_has_chosen_an_interval() {
        let is_set =
            |configuration| options(configuration).contains(&"serveraliveinterval=15".into());
        assert!(is_set("batchmode yes\nserveraliveinterval 300\n"));
        assert!(!is_set("batchmode no\nserveraliveinterval 300\n"));
    }
}
