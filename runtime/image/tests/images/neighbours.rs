//! Tests images that are copied from another node, and errors or wrong data from that node.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::{BTreeSet, VecDeque};
use std::io::{Cursor, Read as _};
use std::sync::Mutex;

use crate::support::{Fake, build, from_parts, gzip, host_arch, refused, simple, store, tar_of};
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use rswarm_image::{Digest, ImageStore, NeighbourError, Neighbours, Origin, Piece, WantedPart};
use rswarm_types::TimestampMs;
use rswarm_types::limits::HELD_IMAGES_MAX;

/// The error in the next answer for a layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    CutOffAfter(usize),
    Lies,
}

/// Another node, and the name of the image on it.
struct Other {
    store: ImageStore,
    image: String,
    faults: Mutex<VecDeque<Fault>>,
    asked: Mutex<Vec<WantedPart>>,
}

impl Other {
    fn new(store: ImageStore, image: &str, faults: &[Fault]) -> Self {
        let faults = Mutex::new(faults.iter().copied().collect());
        Self { store, image: image.to_owned(), faults, asked: Mutex::default() }
    }
}

impl Neighbours for Other {
    fn part(&self, wanted: WantedPart) -> BoxStream<'static, Result<Piece, NeighbourError>> {
        self.asked.lock().unwrap().push(wanted.clone());
        let Ok(mut file) = self.store.open_part(&self.image, wanted.digest, wanted.offset) else {
            return stream::iter([Err(NeighbourError::Nobody)]).boxed();
        };
        let mut content = Vec::new();
        file.read_to_end(&mut content).unwrap();
        let is_layer = content.starts_with(&[0x1f, 0x8b]) || wanted.offset > 0;
        let fault = if is_layer { self.faults.lock().unwrap().pop_front() } else { None };
        let from = if wanted.except.contains("liar") { "honest" } else { "liar" };
        let piece = |bytes: &[u8]| Ok(Piece { from: from.to_owned(), bytes: Bytes::copy_from_slice(bytes) });
        match fault {
            None => stream::iter([piece(&content)]).boxed(),
            Some(Fault::CutOffAfter(bytes)) => {
                stream::iter([piece(&content[..bytes]), Err(NeighbourError::Broken("cut off".into()))]).boxed()
            }
            Some(Fault::Lies) => stream::iter([piece(&vec![7; content.len()])]).boxed(),
        }
    }
}

#[tokio::test]
async fn an_image_without_a_registry_is_copied_from_another_node_completely_or_not_at_all() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (holder, taker) = (store(one.path()), store(two.path()));
    let built = build(vec![tar_of(&[("etc/name", &[1; 90_000])]), tar_of(&[("a", b"b")])], gzip, host_arch());
    holder.load(Cursor::new(built.oci_layout(Some("web:1")))).await.unwrap();
    let held = holder.held(&BTreeSet::new());
    assert_eq!((held[0].names.as_slice(), held[0].digest.clone()), (["web:1".to_owned()].as_slice(), built.digest()));
    let pinned = format!("web:1@{}", held[0].digest);
    assert!(holder.get(&pinned).is_some(), "an image that was loaded is known by its digest too");

    let faults = [Fault::CutOffAfter(40), Fault::Lies, Fault::CutOffAfter(10), Fault::Lies];
    let other = Other::new(holder.clone(), &pinned, &faults);
    let image = taker.bring(&pinned, None, Some(&other), |_| {}).await.unwrap();
    assert_eq!(image.id.to_string(), built.id());
    let asked = other.asked.into_inner().unwrap();
    assert!(asked.iter().any(|wanted| wanted.offset == 40), "it goes on where it was cut off: {asked:?}");
    assert!(asked.iter().any(|wanted| wanted.except.contains("liar")), "who lies is not asked again: {asked:?}");
    // This node can now share the image with others, but nothing else.
    assert!(taker.open_part(&pinned, Some(Digest::of(&built.blobs[0])), 0).is_ok());
    assert!(taker.open_part(&pinned, Some(Digest::of(b"of another image")), 0).is_err());
    assert!(taker.open_part("web:2", Some(Digest::of(&built.blobs[0])), 0).is_err());
}

#[tokio::test]
async fn a_new_image_under_an_old_name_leaves_the_old_one_to_the_services_that_run_it() {
    let folder = tempfile::tempdir().unwrap();
    let store = store(folder.path());
    let (old, new) = (simple("old"), simple("new"));
    for built in [&old, &new] {
        store.load(Cursor::new(built.oci_layout(Some("web:1")))).await.unwrap();
    }
    for built in [&old, &new] {
        let image = store.get(&format!("web:1@{}", built.digest())).unwrap();
        assert_eq!(image.id.to_string(), built.id());
    }
    let held: Vec<usize> = store.held(&BTreeSet::new()).iter().map(|held| held.names.len()).collect();
    assert_eq!(held, [1, 0]);
    assert!(store.get(&format!("other:1@{}", new.digest())).is_none(), "a name of another repository is another image");
}

#[tokio::test]
async fn a_copy_takes_the_name_only_from_an_older_image() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (holder, taker) = (store(one.path()), store(two.path()));
    let (far, own) = (simple("far"), simple("own"));
    holder.load(Cursor::new(far.oci_layout(Some("web:1")))).await.unwrap();
    taker.load(Cursor::new(own.oci_layout(Some("web:1")))).await.unwrap();
    taker.tag("web:1", "other:1").unwrap();
    let pinned = format!("web:1@{}", far.digest());
    let other = Other::new(holder.clone(), &pinned, &[]);
    let naming = || holder.held_as("web:1").remove(0).namings.pop();
    let meant = |store: &ImageStore| store.get("web:1").unwrap().id.to_string();

    // The clock of the taking node is far ahead.
    let ahead = TimestampMs(u64::MAX / 2);
    taker.name_after("web:1", ahead).unwrap();
    taker.copy_local(&pinned, naming(), &other, |_| {}).await.unwrap();
    assert_eq!((meant(&taker), taker.get(&pinned).is_some()), (own.id(), true));
    holder.name_after("web:1", taker.own_name("web:1").unwrap().at).unwrap();
    taker.copy_local(&pinned, naming(), &other, |_| {}).await.unwrap();
    assert_eq!(meant(&taker), far.id());
    assert!(taker.get(&format!("web:1@{}", own.digest())).is_some(), "services still find the older image");

    drop(taker);
    let taker = store(two.path());
    let copy = taker.held_as("web:1").remove(0);
    assert_eq!((copy.is_local, copy.names.len(), copy.namings.first()), (true, 0, naming().as_ref()));
    taker.tag("other:1", "web:1").unwrap();
    let named = taker.own_name("web:1").unwrap();
    assert!(named.origin == Some(Origin::Here) && named.at > naming().unwrap().at, "{named:?}");
}

#[tokio::test]
async fn images_beyond_the_list_are_found_by_name_and_listed_if_needed() {
    let folder = tempfile::tempdir().unwrap();
    let store = store(folder.path());
    let first = simple("0");
    for number in 0..=HELD_IMAGES_MAX {
        store.load(Cursor::new(simple(&number.to_string()).oci_layout(Some(&format!("web:{number}"))))).await.unwrap();
    }
    assert_eq!(store.held(&BTreeSet::new()).len(), HELD_IMAGES_MAX);
    assert_eq!(store.unlisted(), [(first.digest(), vec!["web:0".to_owned()])]);
    assert_eq!(store.held_as("web:0")[0].digest, first.digest());
    assert_eq!(store.held(&[first.digest()].into()).pop().unwrap().digest, first.digest());
}

#[tokio::test]
async fn the_registry_is_used_when_no_node_has_the_image() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let built = simple("pulled");
    let parts = Fake::parts(&[&built], &[("1", &built.manifest)]);
    let registry = Fake::start(move |request| from_parts(&parts, request));
    let other = Other::new(store(one.path()), &registry.reference(":1"), &[]);
    let taker = store(two.path());
    let image = taker.bring(&registry.reference(":1"), None, Some(&other), |_| {}).await.unwrap();
    assert_eq!(image.id.to_string(), built.id());
    assert_eq!(other.asked.into_inner().unwrap().len(), 4, "another node of the site may download any part");
    assert_eq!(taker.own_name(&registry.reference(":1")).unwrap().origin, Some(Origin::Registry));
    let other = Other::new(store(&one.path().join("none")), &registry.reference(":2"), &[]);
    let error = refused(taker.bring(&registry.reference(":2"), None, Some(&other), |_| {}).await);
    assert!(error.contains("not found at registry"), "{error}");
}
