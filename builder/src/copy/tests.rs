//! The rules of `COPY` and `ADD`.

use super::*;
use crate::testing::{context, list, root};
use crate::tree::{Context, Directory};
use std::fs;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::process::{Command, Stdio};
use tar::EntryType;
use tempfile::TempDir;

fn copier(root: &TempDir, follows_links: bool) -> Copier {
    let owner = (nix::unistd::getuid().as_raw(), nix::unistd::getgid().as_raw());
    let target = Target::new(root.path(), owner, follows_links, Default::default());
    Copier::new(target, PathBuf::new(), Some(owner), None)
}

fn copy(from: &TempDir, query: Query, mut copier: Copier, destination: &str) -> Result<()> {
    for selection in query.select(&Directory(from.path().into()))? {
        copier.copy(&selection, destination, true)?;
    }
    copier.finish()
}

fn query(path: &str) -> Query {
    Query { wildcard: path.contains('*'), ..Query::plain(path) }
}

const SOURCE: [&str; 6] =
    ["a.txt", "b.md", "dir/c.txt", "dir/link -> /a.txt", "dir/sub/d.txt", "to -> /dir"];

/// The files of a root after one instruction.
fn copied(existing: &[&str], query: Query, destination: &str) -> Result<String> {
    let to = root(existing);
    copy(&root(&SOURCE), query, copier(&to, true), destination).map(|()| list(to.path()).join(" "))
}

#[test]
fn destination_depends_on_its_slash_and_on_existing_files() {
    let cases: [(&[&str], _, _, _); 8] = [
        (&[], "/a.txt", "/x/y", "x/ x/y"),
        (&[], "/a.txt", "/x/", "x/ x/a.txt"),
        (&["x/"], "/a.txt", "/x", "x/ x/a.txt"),
        (&[], "/dir/sub", "/x", "x/ x/d.txt"),
        (&[], "/to", "/", "c.txt link -> /a.txt sub/ sub/d.txt"),
        (&[], "/dir/link", "/", "link"),
        (&[], "/to/*.txt", "/", "c.txt"),
        (&[], "/missing/*", "/x/", ""),
    ];
    for (existing, source, destination, expected) in cases {
        assert_eq!(
            copied(existing, query(source), destination).unwrap(),
            expected,
            "{source} {destination}"
        );
    }
}

#[test]
fn conflicts_and_missing_sources_are_errors() {
    let cases: [(&[&str], _, _, _); 4] = [
        (&[], "/missing", "/", "\"/missing\": not found"),
        (&["x"], "/dir", "/x", "\"x\" is not a directory"),
        (&["c.txt/"], "/dir", "/", "a file cannot replace a directory"),
        (&["passwd"], "/a.txt", "/.wh.passwd", "marks a deleted file"),
    ];
    for (existing, source, destination, expected) in cases {
        let error = format!("{:#}", copied(existing, query(source), destination).unwrap_err());
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn every_batch_is_filled_or_the_copy_fails() {
    let names = Vec::from_iter((0..10 * ENTRIES_PER_BATCH).map(|number| format!("{number:03}")));
    let from = root(&[]);
    names.iter().for_each(|name| fs::write(from.path().join(name), name).unwrap());
    let selections = query("/").select(&Directory(from.path().into())).unwrap();
    let to = root(&[]);
    copier(&to, true).copy(&selections[0], "/", false).unwrap();
    for name in &names {
        assert_eq!(&fs::read_to_string(to.path().join(name)).unwrap(), name);
    }
    for name in [names.last().unwrap(), &names[0]] {
        fs::remove_file(from.path().join(name)).unwrap();
        let error = copier(&to, true).copy(&selections[0], "/", false).unwrap_err();
        assert!(format!("{error:#}").contains(&format!("{name:?}: No such file")), "{error:#}");
    }
}

#[test]
fn parents_and_exclude_select_paths() {
    let parents =
        |path, pivot| copied(&[], Query { pivot: Some(pivot), ..query(path) }, "/").unwrap();
    assert_eq!(parents("/**/*.txt", 0), "a.txt dir/ dir/c.txt dir/sub/ dir/sub/d.txt");
    assert_eq!(parents("/dir/sub/d.txt", 1), "sub/ sub/d.txt");
    assert_eq!(parents("/dir/sub", 2), "d.txt");
    let exclude = |path, exclude: &[&str]| {
        let exclude = exclude.iter().map(|pattern| pattern.to_string()).collect();
        copied(&[], Query { exclude, ..query(path) }, "/").unwrap()
    };
    assert_eq!(exclude("/*.*", &["*.txt"]), "b.md");
    assert_eq!(exclude("/dir", &["sub", "l*"]), "c.txt");
    assert_eq!(exclude("/dir", &["*", "!sub/d.txt"]), "sub/ sub/d.txt");
}

#[test]
fn links_in_the_destination_stay_inside_the_root() {
    let outside = root(&["c.txt"]);
    let name = outside.path().strip_prefix("/").unwrap().display();
    let links = [
        format!("sub -> /{name}"),
        format!("up -> ../../../{name}"),
        format!("c.txt -> /{name}/c.txt"),
    ];
    for destination in ["/", "/sub", "/up/"] {
        let to = root(&[&links[0], &links[1], &links[2], &format!("{name}/")]);
        copy(&root(&SOURCE), query("/dir"), copier(&to, true), destination).unwrap();
        assert!(
            list(to.path())
                .iter()
                .any(|file| file.starts_with(&format!("{name}/")) && file.ends_with("d.txt"))
        );
        assert_eq!(list(outside.path()), ["c.txt"]);
        assert_eq!(fs::read_to_string(outside.path().join("c.txt")).unwrap(), "c.txt");
    }
}

#[test]
fn link_flag_replaces_links_in_the_destination() {
    let to = root(&["real/", "x -> real"]);
    copy(&root(&SOURCE), query("/a.txt"), copier(&to, false), "/x/").unwrap();
    assert_eq!(list(to.path()), ["real/", "x/", "x/a.txt"]);
}

#[test]
fn destination_keeps_its_mode_and_files_keep_theirs() {
    let from = root(&["dir/sub/a"]);
    let to = root(&["x/sub/"]);
    let chmod =
        |path: PathBuf, mode| fs::set_permissions(path, PermissionsExt::from_mode(mode)).unwrap();
    chmod(to.path().join("x"), 0o1777);
    chmod(from.path().join("dir/sub"), 0o700);
    chmod(from.path().join("dir/sub/a"), 0o4711);
    fs::hard_link(from.path().join("dir/sub/a"), from.path().join("dir/b")).unwrap();
    File::open(from.path().join("dir/sub")).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    copy(&from, query("/dir"), copier(&to, true), "/x").unwrap();
    let [x, sub, a] =
        ["x", "x/sub", "x/sub/a"].map(|path| to.path().join(path).metadata().unwrap());
    assert_eq!([&x, &sub, &a].map(|file| file.mode() & 0o7777), [0o1777, 0o700, 0o4711]);
    assert_eq!((sub.mtime(), a.nlink()), (0, 2));
}

#[test]
fn digest_covers_names_modes_and_contents_but_not_times() {
    use crate::testing::entry;
    use rkube_dockerfile::protocol::Entry;
    let digest = |tree: Context| digest_of(&query("/dir").select(&tree).unwrap()).unwrap();
    let of = |entry: Entry| digest(Context::new(vec![entry]).unwrap());
    let original = digest(context(&["dir/a", "unrelated"]));
    assert_eq!(of(Entry { mtime: 5, ..entry("dir/a") }), original);
    assert_ne!(of(Entry { mode: 0o755, ..entry("dir/a") }), original);
    assert_ne!(of(Entry { path: "dir/b".into(), ..entry("dir/a") }), original);
    assert_ne!(of(Entry { path: "dir/a".into(), ..entry("other content") }), original);
}

/// An archive with empty entries, each with a name and a link target.
fn archive(entries: &[(EntryType, &str, &str)]) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    for (kind, name, target) in entries {
        let mut header = tar::Header::new_gnu();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_link_name_literal(target).unwrap();
        header.set_entry_type(*kind);
        header.set_mode(0o755);
        header.set_size(0);
        header.set_cksum();
        archive.append(&header, std::io::empty()).unwrap();
    }
    archive.into_inner().unwrap()
}

fn added(content: &[u8]) -> Result<Vec<String>> {
    let from = root(&[]);
    let to = root(&[]);
    fs::write(from.path().join("file"), content).unwrap();
    copy(&from, query("/file"), copier(&to, true), "/x/").map(|()| list(&to.path().join("x")))
}

fn compress(program: &str, content: &[u8]) -> Vec<u8> {
    let child = Command::new(program).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut child = child.expect(program);
    child.stdin.take().unwrap().write_all(content).unwrap();
    child.wait_with_output().unwrap().stdout
}

/// A Zstandard frame with one uncompressed block.
fn zstd_frame(content: &[u8]) -> Vec<u8> {
    let block = ((content.len() as u32) << 3 | 1).to_le_bytes();
    [&[0x28, 0xb5, 0x2f, 0xfd, 0, 0x50], &block[..3], content].concat()
}

#[test]
fn archives_are_recognized_by_their_content() {
    let tar = archive(&[
        (EntryType::Directory, "./", ""),
        (EntryType::Regular, "./d/a", ""),
        (EntryType::Link, "b", "d/a"),
    ]);
    let mut bzip2 = Vec::new();
    std::io::copy(&mut bzip2::read::BzEncoder::new(&tar[..], Default::default()), &mut bzip2)
        .unwrap();
    let zstd = [zstd_frame(&tar[..700]), zstd_frame(&tar[700..])].concat();
    let gzip = compress("gzip", &tar);
    for content in [&tar, &gzip, &bzip2, &compress("xz", &tar), &zstd] {
        assert_eq!(added(content).unwrap(), ["b", "d/", "d/a"]);
    }
    for content in [&compress("gzip", &[b'x'; 2000])[..], b"BZh text", &[0; 1024], b""] {
        assert_eq!(added(content).unwrap(), ["file"]);
    }
    assert!(added(&gzip[..gzip.len() - 4]).is_err(), "the archive is truncated");
}

#[test]
fn archive_cannot_reach_files_outside_the_root() {
    let outside = root(&["secret"]);
    let name = outside.path().to_str().unwrap();
    let link = (EntryType::Symlink, "link", name);
    added(&archive(&[link, (EntryType::Regular, "link/new", ""), (EntryType::Regular, name, "")]))
        .unwrap();
    assert!(added(&archive(&[link, (EntryType::Link, "hard", "link/secret")])).is_err());
    assert!(added(&archive(&[(EntryType::Link, "hard", &format!("{name}/secret"))])).is_err());
    assert!(added(&archive(&[(EntryType::Regular, "a/../../new", "")])).is_err());
    assert_eq!(list(outside.path()), ["secret"]);
}
