//! Tests of `packaging/install.sh`, as `packaging/release.sh` publishes it, against a server on loopback.

use crate::root;
use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use tempfile::TempDir;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const ARCHIVE: &str = concat!("rkube-", env!("CARGO_PKG_VERSION"), "-linux-x86_64.tar.gz");
const NOBODY: u32 = 65534;

/// Writes the files of a release to `dist`. Each program contains the name of its archive.
const WRITE_FILES: &str = r#"
    mkdir dist home tmp tools
    for name in rkube-$V-linux-x86_64 rkube-$V-linux-aarch64 rkubectl-$V-darwin-x86_64 \
        rkubectl-$V-darwin-aarch64 rkubectl-$V-windows-x86_64; do
        mkdir -p $name/bin $name/share/man
        for program in ${name%%-*} rkubectl; do printf %s $name >$name/bin/$program; done
        chmod 755 $name/bin/*
        echo manual >$name/share/man/rkube.1
        tar -czf dist/$name.tar.gz $name
    done
    for name in rkube_${V}_amd64.deb rkube_${V}_arm64.deb rkube-$V-1.x86_64.rpm rkube-$V-1.aarch64.rpm \
        rkube-$V-image-x86_64.tar rkube-$V-image-aarch64.tar; do echo $name >dist/$name; done
    printf '#!/bin/sh\n[ $1 = -s ] && echo ${PLATFORM%%-*} || echo ${PLATFORM#*-}\n' >tools/uname
    chmod -R a+rx . && chmod 777 tmp
"#;

/// A published release and the home directory of a user other than root.
struct Release {
    dir: TempDir,
    url: String,
}

impl Release {
    fn publish() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut shell = Command::new("sh");
        shell.args(["-euc", WRITE_FILES]).env("V", VERSION).current_dir(&dir);
        assert!(shell.status().unwrap().success());
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/project", listener.local_addr().unwrap());
        let dist = dir.path().join("dist");
        std::thread::spawn(move || listener.incoming().for_each(|c| serve(c.unwrap(), &dist)));
        let release = Self { dir, url };
        let output = release.prepare(&format!("v{VERSION}"));
        assert!(output.status.success(), "{output:?}");
        release
    }

    fn prepare(&self, tag: &str) -> Output {
        let mut script = Command::new(root().join("packaging/release.sh"));
        script.arg(self.path("dist")).args([&self.url, tag]).output().unwrap()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn edit(&self, name: &str, change: impl FnOnce(&mut Vec<u8>)) {
        let path = self.path("dist").join(name);
        let mut content = fs::read(&path).unwrap();
        change(&mut content);
        fs::write(path, content).unwrap();
    }

    /// Pipes the script into a shell, on Linux and x86-64 unless `PLATFORM` is set.
    fn install(&self, variables: &[(&str, &str)]) -> Output {
        let mut shell = Command::new("sh");
        shell.stdin(fs::File::open(self.path("dist/install.sh")).unwrap()).current_dir(&self.dir);
        shell.env_clear().env("HOME", self.path("home")).env("TMPDIR", self.path("tmp"));
        shell.env("PATH", format!("{}:/usr/bin:/bin", self.path("tools").display()));
        shell.env("PLATFORM", "Linux-x86_64").envs(variables.iter().copied());
        if fs::metadata(&self.dir).unwrap().uid() == 0 {
            chown(self.path("home"), Some(NOBODY), Some(NOBODY)).unwrap();
            shell.uid(NOBODY).gid(NOBODY);
        }
        let output = shell.output().unwrap();
        assert_eq!(names(&self.path("tmp")), [""; 0], "temporary files remain");
        output
    }

    #[track_caller]
    fn assert_installs(&self, variables: &[(&str, &str)], prefix: &str, archive: &str) {
        let output = self.install(variables);
        assert!(output.status.success(), "{output:?}");
        let client = self.path(prefix).join("bin/rkubectl");
        assert_eq!(fs::read_to_string(&client).unwrap() + ".tar.gz", archive);
        assert_eq!(fs::metadata(client).unwrap().mode() & 0o777, 0o755);
        assert!(self.path(prefix).join("share/man/rkube.1").is_file());
    }

    #[track_caller]
    fn assert_installs_nothing(&self, variables: &[(&str, &str)], message: &str) {
        assert_fails(self.install(variables), message);
        assert_eq!(names(&self.path("home")), [""; 0]);
    }
}

/// Serves `dist` as the latest release and as the release of `VERSION`. If `NAME.cut`
/// exists, the connection closes in the middle of `NAME`.
fn serve(mut stream: TcpStream, dist: &Path) {
    let lines = BufReader::new(&stream).lines().map(Result::unwrap);
    let request: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let (directory, name) = request[0].split(' ').nth(1).unwrap().rsplit_once('/').unwrap();
    let is_release = directory == "/project/releases/latest/download"
        || directory == format!("/project/releases/download/v{VERSION}");
    let (status, mut body) = match fs::read(dist.join(name)) {
        Ok(body) if is_release => ("200 OK", body),
        _ => ("404 Not Found", Vec::new()),
    };
    let head = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n", body.len());
    if dist.join(format!("{name}.cut")).exists() {
        body.truncate(body.len() / 2);
    }
    stream.write_all(&[head.into_bytes(), body].concat()).unwrap();
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let mut names: Vec<_> =
        entries.map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[track_caller]
fn assert_fails(output: Output, message: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && stderr.contains(message), "{output:?}");
}

#[test]
fn user_installs_the_platforms_archive_in_their_home() {
    let release = Release::publish();
    release.assert_installs(&[], "home/.local", ARCHIVE);
    assert_eq!(names(&release.path("home/.local/bin")), ["rkube", "rkubectl"]);
    let arm = ARCHIVE.replace("x86_64", "aarch64");
    release.assert_installs(&[("PLATFORM", "Linux-aarch64")], "home/.local", &arm);
}

#[test]
fn macos_gets_only_the_client() {
    let release = Release::publish();
    let archive = format!("rkubectl-{VERSION}-darwin-aarch64.tar.gz");
    release.assert_installs(&[("PLATFORM", "Darwin-arm64")], "home/.local", &archive);
    assert_eq!(names(&release.path("home/.local/bin")), ["rkubectl"]);
}

#[test]
fn variables_select_the_version_and_the_prefix() {
    let release = Release::publish();
    release.assert_installs_nothing(&[("RKUBE_VERSION", "99.0.0")], "v99.0.0/SHA256SUMS");
    let variables = [("RKUBE_VERSION", VERSION), ("RKUBE_PREFIX", "home/my tools")];
    release.assert_installs(&variables, "home/my tools", ARCHIVE);
}

#[test]
fn read_only_prefix_is_reported() {
    let release = Release::publish();
    fs::create_dir(release.path("opt")).unwrap();
    fs::set_permissions(release.path("opt"), Permissions::from_mode(0o555)).unwrap();
    release.assert_installs_nothing(&[("RKUBE_PREFIX", "opt")], "cannot write to opt");
}

#[test]
fn archive_with_another_checksum_is_rejected() {
    let release = Release::publish();
    let other = fs::read(release.path("dist").join(ARCHIVE.replace("x86_64", "aarch64"))).unwrap();
    release.edit(ARCHIVE, |archive| *archive = other);
    release.assert_installs_nothing(&[], "does not match its checksum");
}

#[test]
fn archive_without_a_checksum_is_rejected() {
    let release = Release::publish();
    release.edit("SHA256SUMS", |sums| {
        let text = String::from_utf8_lossy(sums);
        let others = text.split_inclusive('\n').filter(|line| !line.contains(ARCHIVE));
        *sums = others.collect::<String>().into();
    });
    release.assert_installs_nothing(&[], "has no checksum");
    fs::remove_file(release.path("dist/SHA256SUMS")).unwrap();
    release.assert_installs_nothing(&[], "cannot download");
}

#[test]
fn truncated_archive_is_rejected() {
    let release = Release::publish();
    let marker = release.path(&format!("dist/{ARCHIVE}.cut"));
    fs::write(&marker, "").unwrap();
    release.assert_installs_nothing(&[], "cannot download");
    // A mirror that stored a partial file reports the partial length.
    fs::remove_file(marker).unwrap();
    release.edit(ARCHIVE, |archive| archive.truncate(archive.len() - 1));
    release.assert_installs_nothing(&[], "does not match its checksum");
}

#[test]
fn truncated_script_installs_nothing() {
    let release = Release::publish();
    release.edit("install.sh", |script| {
        let end = String::from_utf8_lossy(script).find("echo \"Installed").unwrap();
        script.truncate(end);
    });
    release.assert_installs_nothing(&[], "end of file");
}

#[test]
fn unsupported_platforms_are_rejected() {
    let release = Release::publish();
    release.assert_installs_nothing(&[("PLATFORM", "Linux-armv7l")], "architecture armv7l");
    release.assert_installs_nothing(&[("PLATFORM", "FreeBSD-x86_64")], "system FreeBSD");
}

#[test]
fn script_of_a_checkout_needs_the_repository() {
    let release = Release::publish();
    let source = fs::read(root().join("packaging/install.sh")).unwrap();
    release.edit("install.sh", |script| *script = source);
    release.assert_installs_nothing(&[], "set RKUBE_REPOSITORY");
    release.assert_installs(&[("RKUBE_REPOSITORY", &release.url)], "home/.local", ARCHIVE);
}

#[test]
fn release_needs_the_versions_tag_and_every_file() {
    let release = Release::publish();
    assert_fails(release.prepare("v99.0.0"), "the tag is v99.0.0");
    fs::remove_file(release.path("dist").join(ARCHIVE)).unwrap();
    assert_fails(release.prepare(&format!("v{VERSION}")), &format!("{ARCHIVE} is missing"));
}
