//! Compares mirrors with their sources, as GNU tar sees them.

use super::*;
use std::path::Path;
use std::process::Command;

fn shell(dir: &Path, script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).current_dir(dir).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn encode(walker: &mut Walker, root: &Handle) -> (Pass, Vec<u8>) {
    let mut stream = Vec::new();
    walker.sync(root).unwrap();
    let pass = walker.pass(root, &mut |change, content| wire::write(&mut stream, &change, content));
    wire::end(&mut stream).unwrap();
    (pass.unwrap(), stream)
}

#[test]
fn later_passes_send_only_changes_and_keep_the_mirror_exact() {
    // The temporary directory may be a tmpfs, where nothing counts as unchanged.
    let dir = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
    let source = dir.path().join("source");
    let copy = dir.path().join("copy");
    shell(dir.path(), "mkdir -p copy source/one source/two source/gone/deep; cd source
        head -c 1000000 /dev/urandom >large; echo 1 >one/f; echo 2 >two/f; ln one/f z; ln -s /etc link
        truncate -s 1G sparse; echo end >>sparse; mkfifo fifo; touch \"$(printf 'a\\377')\"
        chown 7:8 . two/f; chmod 4750 two/f");
    xattr::set(source.join("two"), "user.note", b"1").unwrap();
    let root = Handle::open(&source).unwrap();
    let mut walker = Walker::default();
    let mut mirror = Mirror::new(Handle::open(&copy).unwrap());
    let mut update = || {
        let (pass, stream) = encode(&mut walker, &root);
        wire::read(&mut &stream[..], &mut mirror).unwrap();
        let digest = "tar -cS --sort=name . | sha256sum";
        assert_eq!(shell(&source, digest), shell(&copy, digest));
        (pass, stream.len())
    };
    let settled = rkube_testing::run::eventually("the files settle", 60, || update().0.fingerprint);
    let (pass, _) = update();
    assert!(!pass.has_changed && pass.fingerprint == Some(settled));
    for script in [
        "mv one swap; mv two one; mv swap two",
        "touch -r z fifo; echo 3 >z; touch -r fifo z",
        "rm -r gone link; mkdir link; ln -s one gone; truncate -s 5 sparse",
    ] {
        shell(&source, script);
        let (pass, bytes) = update();
        assert!(
            pass.has_changed && pass.fingerprint != Some(settled) && bytes < 100_000,
            "{script}"
        );
    }
    let note = |name| xattr::get(copy.join(name), "user.note").unwrap();
    assert_eq!([note("one"), note("two")], [Some(b"1".to_vec()), None]);

    let (_, stream) = encode(&mut Walker::default(), &root);
    assert!(wire::read(&mut &stream[..stream.len() - 5], &mut mirror).is_err(), "truncated");
}

#[test]
fn changes_do_not_leave_the_mirror() {
    let dir = tempfile::tempdir().unwrap();
    shell(dir.path(), "mkdir copy; ln -s .. copy/link; echo kept >outside");
    let mut mirror = Mirror::new(Handle::open(&dir.path().join("copy")).unwrap());
    for path in ["link/outside", "../outside", "..", dir.path().join("outside").to_str().unwrap()] {
        for change in [
            Change::Create("name".into(), Entry::HardLink(path.into())),
            Change::Create(path.into(), Entry::File { length: 0 }),
            Change::Directory(path.into(), BTreeSet::new()),
        ] {
            let _ = mirror.apply(change, None::<File>);
            assert_eq!(shell(dir.path(), "cat outside; stat -c %h outside"), "kept\n1\n");
        }
    }
}
