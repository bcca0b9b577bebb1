//! What the journal stores: a fixed encoding, no values of Secrets, and the archive of earlier releases.

use super::*;
use crate::codec::{put_bytes, put_u64, write_object};
use crate::journal::database::{BODIES, HEADS, key};
use crate::journal::migrate::migrate;
use crate::{Event, JournalError, Scope};
use std::assert_matches;
use std::collections::BTreeMap;

/// A change of these bytes needs a new version of the journal.
#[test]
fn the_encoding_of_records_is_stable() {
    let mut fixture = Fixture::new();
    fixture.apply(vec![put_fields(&pod("a"), json!({}), "o")]);
    fixture.apply_command(Command::unconditional(0, vec![Write::Delete(pod("a"))]));
    fixture.read();
    let database = &fixture.writer.database;
    let read = |table| database.get(&key(table, [2])).unwrap().unwrap();
    let [zero, one, two, time] = [0, 1, 2, 1001 * SECOND].map(Micros::to_le_bytes);
    let name = b"\x04pods\x01x\x01a\x05uid-a\x01\x01o";
    let author = b"\x01\x0fuser-1001000000\0\0\x06update\0";
    let created = [&one[..], &zero, &time, b"\0\0", name, author].concat();
    let deleted = [&two[..], &one, &time, b"\x57\x01", name, b"\0"].concat();
    assert_eq!(read(HEADS), [created, deleted].concat());
    let metadata = [&one[..], b"\x0d\x2f\x05uid-a\0\0\x02\x07owner=o\x06node=n\0"].concat();
    let json = br#"{"metadata":{"resourceVersion":"1","name":"a"}}"#;
    assert_eq!(
        read(BODIES),
        [&metadata[..], b"\0\x2f", json, b"\0\0\0", &metadata, b"\x24\0\0\0"].concat()
    );
    let summary = serde_json::to_value(database.summary().unwrap()).unwrap();
    assert_eq!(summary["start"], json!({"revision": 0, "time": 1001 * SECOND, "reason": null}));
}

#[test]
fn no_record_has_a_value_of_a_secret() {
    let mut fixture = Fixture::new();
    let secret = Key::new("secrets", "x", "s");
    let fields = |password: &str| {
        let annotations = json!({
            "kubectl.kubernetes.io/last-applied-configuration": password,
            "copy": password,
        });
        let data = json!({"password": password, "user": "HIDDEN".repeat(100)});
        json!({"metadata": {"annotations": annotations}, "data": data, "stringData": data})
    };
    fixture.apply(vec![put_fields(&secret, fields("HIDDEN1"), "o")]);
    fixture.apply(vec![put_fields(&secret, fields("HIDDEN2"), "o")]);
    fixture.apply(vec![put(&Key::new("sharedkeys", "", "newest"), "HIDDEN")]);
    let present = fixture.read().view_at(&Scope::all("secrets"), 3).unwrap().get(&secret).unwrap();
    assert_eq!(value_of(&present)["data"], json!({"password": "", "user": ""}));
    fixture.apply(vec![Write::Delete(secret.clone())]);

    let reader = fixture.read();
    let update = reader.versions(&changes(&reader, &Selector::All)[1]).unwrap();
    assert_eq!(
        (update.changed_keys, update.changed_annotations),
        (vec!["password".into()], vec!["copy".into()])
    );
    let metadata = json!({"resourceVersion": "2", "name": "s", "annotations": {"copy": ""}});
    let redacted = json!({"metadata": metadata, "data": {"password": "", "user": ""}});
    assert_eq!(value_of(&update.after.unwrap()), redacted);
    assert!(reader.exact_root("secrets", 2).unwrap().is_none(), "an exact read needs the values");
    assert!(reader.exact_root("secrets", 4).unwrap().is_some());

    let database = &fixture.writer.database;
    let mut plain = Vec::new();
    for place in database.sled.iter().keys().map(Result::unwrap) {
        if let Some(place) = place.strip_suffix(&[0; 4]) {
            plain.extend(database.get(place).unwrap().unwrap());
        }
    }
    let plain = String::from_utf8_lossy(&plain);
    assert!(plain.contains("password") && !plain.contains("HIDDEN"), "{plain}");
}

/// Writes events as earlier releases did, a few revisions per record.
pub(super) fn write_archive(dir: &Path, cipher: &Cipher, revisions: &[Vec<Arc<Event>>]) {
    let sled = open_sled(dir).unwrap();
    for batch in revisions.chunks(7) {
        let mut records = BTreeMap::<_, (u64, Vec<u8>)>::new();
        for event in batch.iter().flatten() {
            let (last, changes) = records.entry(event.object.key.resource.clone()).or_default();
            *last = event.revision;
            put_u64(changes, event.revision);
            put_bytes(changes, event.object.key.namespace.as_bytes());
            put_bytes(changes, event.object.key.name.as_bytes());
            let mut object = Vec::new();
            event.previous.iter().for_each(|previous| write_object(&mut object, previous));
            put_bytes(changes, &object);
        }
        for (resource, (last, changes)) in records {
            let place = [b"c", &last.to_be_bytes()[..], resource.as_bytes()].concat();
            let block = lz4_flex::block::compress_prepend_size(&changes);
            let mut sealed = Vec::new();
            cipher.seal(&mut sealed, |out| out.extend(block), |_, _| place.clone());
            sled.insert(place, sealed).unwrap();
        }
    }
    sled.insert(b"m", [0, revisions.len() as u64].map(u64::to_le_bytes).concat()).unwrap();
    sled.flush().unwrap();
}

#[test]
fn the_archive_of_earlier_releases_is_converted_whole() {
    let mut fixture = Fixture::new();
    let mut views = vec![fixture.view()];
    let mut events = Vec::new();
    let resources = ["pods", "configmaps", "leases.coordination.k8s.io"];
    for n in 0..200 {
        let key = Key::new(resources[n % 3], "x", &format!("p{}", n % 4));
        let deletes = n % 5 == 0 && fixture.state.root.get(&key).is_some();
        let write = if deletes { Write::Delete(key) } else { put(&key, n) };
        events.push(fixture.state.apply(Command::unconditional(0, vec![write]), 0).events);
        views.push(fixture.view());
    }
    // The archive ends at revision 190, and the log starts after 180.
    let archive = fixture.dir.path().join("3");
    let view = fixture.view();
    write_archive(&archive, &fixture.writer.database.cipher, &events[..190]);
    let too_late = Queue::new(200, GapReason::NotRecorded).take().remove(0);
    let failed = migrate(&archive, &mut fixture.writer, (&too_late, &view), fixture.now);
    assert_matches!(failed, Err(JournalError::Damaged(_)));
    fixture.queue = Queue::new(180, GapReason::NotRecorded);
    fixture.queue.push(&events[180..], fixture.now);
    let run = fixture.queue.take().remove(0);
    migrate(&archive, &mut fixture.writer, (&run, &view), fixture.now).unwrap();
    fixture.writer.append(run, fixture.now).unwrap();

    let reader = fixture.read();
    assert_eq!(revisions(&reader), Vec::from_iter((1..=200).rev().filter(|n| n % 3 != 0)));
    for (view, resource) in views.iter().flat_map(|view| [(view, "pods"), (view, "configmaps")]) {
        let scope = Scope::all(resource);
        let all = |view: &View| view.range(&scope, None).map(|o| o.json()).collect::<Vec<_>>();
        assert_eq!(all(&reader.view_at(&scope, view.revision()).unwrap()), all(view));
    }
    for change in changes(&reader, &Selector::All) {
        let after = views[change.revision as usize].get(&change.key).map(|o| o.json());
        assert_eq!(reader.versions(&change).unwrap().after.map(|o| o.json()), after);
    }
}
