//! Tests of delta CRLs: their combination with base CRLs, and their download.

use super::downloads::{BYTES_MAX, URL, download, store, verdict};
use super::revocation::{List, der, extension, root_and_issuing, trust};
use super::*;
use crate::{CrlLoss, CrlProblem, CrlRefusal, NewCrls};

const HOLD: u8 = 6;
const REMOVE: u8 = 8;

/// Returns the complete CRL with this number, which is also the month of its issue.
fn base(ca: &TestCa, number: u8, revoked: &[u8]) -> List {
    let extensions = vec![extension(20, false, &[2, 1, number])];
    List { month: number, extensions, ..List::of(ca, revoked) }
}

fn delta(ca: &TestCa, since: u8, number: u8, revoked: &[u8]) -> List {
    extended(base(ca, number, revoked), extension(27, true, &[2, 1, since]))
}

fn extended(mut list: List, extension: Vec<u8>) -> List {
    list.extensions.push(extension);
    list
}

fn because(reason: u8, list: List) -> List {
    List { entry_extension: Some(extension(21, false, &[10, 1, reason])), ..list }
}

/// Returns a distribution point with these URLs.
fn point(urls: &[&str]) -> Vec<u8> {
    let names: Vec<u8> = urls.iter().flat_map(|url| der(0x86, &[url.as_bytes()])).collect();
    der(0x30, &[&der(0xa0, &[&der(0xa0, &[&names])])])
}

fn partition(list: List) -> List {
    extended(list, extension(28, true, &point(&["http://a/part"])))
}

fn file(ca: &TestCa, lists: &[List]) -> String {
    lists.iter().map(|list| list.signed(ca)).collect()
}

/// Returns those of the serial numbers 1 to 3 that are revoked, and checks that the others log in.
fn revoked(trust: &Trust, ca: &TestCa) -> Vec<u64> {
    let is_revoked = |serial: &u64| {
        verdict(trust, ca, *serial).inspect_err(|it| assert_eq!(*it, PkiError::Revoked)).is_err()
    };
    (1..=3).filter(is_revoked).collect()
}

#[test]
fn delta_crls_are_combined_with_their_base_crl_in_any_file_order() {
    let (root, issuing) = root_and_issuing();
    let ca = &issuing;
    let held = |number| because(HOLD, base(ca, number, &[1]));
    let release = |since, number| because(REMOVE, delta(ca, since, number, &[1]));
    for (case, mut lists, expected) in [
        ("adds", vec![base(ca, 1, &[1]), delta(ca, 1, 2, &[2])], &[1, 2][..]),
        ("later base", vec![base(ca, 2, &[1]), delta(ca, 1, 3, &[2])], &[1, 2]),
        ("expired", vec![base(ca, 1, &[]), List { until: 26, ..delta(ca, 1, 2, &[2]) }], &[2]),
        ("outdated", vec![base(ca, 3, &[]), because(HOLD, delta(ca, 1, 2, &[2]))], &[]),
        ("lifts a hold", vec![held(1), release(1, 2)], &[]),
        ("lifts no revocation", vec![base(ca, 1, &[1]), release(1, 2)], &[1]),
        ("lifts no later hold", vec![held(3), release(1, 2)], &[1]),
        ("lifts no hold of the same number and date", vec![held(2), release(1, 2)], &[1]),
        ("lifts nothing without its base", vec![held(1), release(2, 3)], &[1]),
        ("lifts nothing in another scope", vec![held(1), partition(release(1, 2))], &[1]),
        ("held again", vec![held(1), release(1, 2), because(HOLD, delta(ca, 1, 3, &[1]))], &[1]),
        ("lifts its own hold", vec![base(ca, 1, &[]), delta(ca, 1, 2, &[1]), release(1, 3)], &[]),
        ("gap", vec![base(ca, 1, &[1]), delta(ca, 1, 2, &[2]), delta(ca, 3, 4, &[3])], &[1, 2, 3]),
        ("no gap", vec![base(ca, 3, &[1]), delta(ca, 1, 4, &[2]), delta(ca, 3, 5, &[3])], &[1, 3]),
    ] {
        for _ in 0..2 {
            lists.reverse();
            let trust = trust(&[&root, ca], &[&file(ca, &lists)]);
            assert_eq!(revoked(&trust, ca), expected, "{case}");
        }
    }
}

#[test]
fn delta_crl_affects_only_the_certificates_of_its_own_issuer() {
    let (root, issuing) = root_and_issuing();
    let of_root = [base(&root, 1, &[]), because(REMOVE, delta(&root, 1, 2, &[1]))];
    let of_issuing = [because(HOLD, base(&issuing, 1, &[1])), delta(&issuing, 1, 2, &[2])];
    let crls = file(&root, &of_root) + &file(&issuing, &of_issuing);
    for cas in [&[&root, &issuing][..], &[&root]] {
        let trust = trust(cas, &[&crls]);
        assert_eq!([revoked(&trust, &root), revoked(&trust, &issuing)], [vec![], vec![1, 2]]);
    }
    let trust = trust(&[&root, &issuing], &[&crls, &delta(&root, 1, 3, &[9]).signed(&root)]);
    assert_eq!(revoked(&trust, &issuing), [1, 2, 3], "the issuing CA is revoked");
}

#[test]
fn delta_crl_neither_stands_in_for_a_base_crl_nor_refuses_logins_when_it_expires() {
    let ca = TestCa::root(ca_parameters("root"));
    let of = |lists: &[List]| trust(&[&ca], &[&file(&ca, lists)]);
    let expired = |list| List { until: 26, ..list };
    let no_base = CrlProblem::NoBase("O=Example, CN=root".into());

    let alone = of(&[delta(&ca, 1, 2, &[])]);
    assert_eq!(verdict(&alone, &ca, 1), Err(PkiError::NotInCrl));
    assert!(alone.problems().contains(&no_base));
    assert_eq!(of(&[base(&ca, 1, &[]), delta(&ca, 2, 3, &[])]).problems(), [no_base].into());
    let stale_base = of(&[expired(base(&ca, 1, &[])), delta(&ca, 1, 2, &[])]);
    assert_eq!(verdict(&stale_base, &ca, 1), Err(PkiError::StaleCrl));
    assert!(!stale_base.has_expired_delta(NOW));

    let stale_delta = of(&[base(&ca, 1, &[]), expired(delta(&ca, 1, 2, &[]))]);
    assert!(stale_delta.has_expired_delta(NOW) && stale_delta.expiry_times().1 > Some(NOW));
    assert!(!of(&[base(&ca, 3, &[]), expired(delta(&ca, 1, 2, &[]))]).has_expired_delta(NOW));
}

#[test]
fn downloaded_delta_crl_is_replaced_only_if_no_revocation_is_lost() {
    let ca = TestCa::root(ca_parameters("root"));
    let store = store(&[&ca], &[], false);
    let get = |list: List| download(&store, &list.signed(&ca));
    let (first, third, in_use) =
        (get(base(&ca, 1, &[])), get(base(&ca, 5, &[2])), get(delta(&ca, 1, 3, &[2])));
    let outcome = |list: List, old| {
        let new = store.verify_download(URL, list.signed(&ca).as_bytes(), Some(old), BYTES_MAX);
        new.map(|new| store.lacks_base_for(&new.unwrap()))
    };
    store.use_downloads(&[&first, &in_use]);
    assert!(store.applies(&in_use));
    for (list, expected) in [
        (delta(&ca, 1, 4, &[2, 3]), Ok(false)),
        (delta(&ca, 1, 2, &[]), Err(CrlRefusal::Older)),
        (delta(&ca, 5, 6, &[3]), Err(CrlRefusal::NoBase)),
        (delta(&ca, 5, 6, &[2, 3]), Ok(true)),
        (base(&ca, 5, &[2]), Err(CrlRefusal::OtherKind)),
        (
            partition(delta(&ca, 1, 4, &[])),
            Err(CrlRefusal::OtherScope("O=Example, CN=root".into())),
        ),
    ] {
        assert_eq!(outcome(list, &in_use), expected);
    }
    assert_eq!(outcome(delta(&ca, 1, 4, &[]), &first), Err(CrlRefusal::OtherKind));

    store.use_downloads(&[&third, &in_use]);
    assert_eq!(outcome(delta(&ca, 5, 6, &[3]), &in_use), Ok(false));
    assert_eq!(outcome(delta(&ca, 7, 8, &[3]), &in_use), Ok(true));
    assert!(!store.applies(&in_use));
    assert!(
        in_use.is_delta_of(&first) && !get(partition(delta(&ca, 1, 3, &[]))).is_delta_of(&first)
    );
}

#[test]
fn base_crl_announces_only_http_and_https_urls_for_its_delta_crl() {
    let ca = TestCa::root(ca_parameters("root"));
    let announcing = |value: &[u8]| extended(base(&ca, 1, &[]), extension(46, false, value));
    let urls = |list: List| {
        download(&store(&[&ca], &[], false), &list.signed(&ca)).delta_urls(30).map(Vec::from_iter)
    };
    let first = point(&["ldap:///CN=root?deltaRevocationList", "HTTP://a/My CA+.crl", "file:///a"]);
    let second = point(&["http://ann:hush@a/", "https://b/d.crl", &"http://a".repeat(4)]);
    let list = announcing(&der(0x30, &[&first, &second]));
    assert_eq!(urls(list.clone()).unwrap(), ["http://a/My%20CA+.crl", "https://b/d.crl"]);
    assert_eq!(urls(announcing(&[5, 0])), Some(Vec::new()));
    assert_eq!(urls(base(&ca, 1, &[])), None);

    let lacks_delta = |lists: &[List]| {
        trust(&[&ca], &[&file(&ca, lists)]).store().issuer_without_delta(0).is_some()
    };
    assert!(lacks_delta(std::slice::from_ref(&list)));
    assert!(!lacks_delta(&[list, delta(&ca, 1, 2, &[])]) && !lacks_delta(&[base(&ca, 1, &[])]));
}

#[test]
fn configuration_change_that_drops_a_current_delta_crl_or_its_base_is_a_loss() {
    let ca = TestCa::root(ca_parameters("root"));
    let before = file(&ca, &[base(&ca, 1, &[]), delta(&ca, 1, 3, &[2])]);
    for (lists, expected) in [
        (vec![base(&ca, 1, &[])], Some(CrlLoss::Older)),
        (vec![base(&ca, 1, &[]), delta(&ca, 1, 2, &[])], Some(CrlLoss::Older)),
        (vec![base(&ca, 1, &[]), delta(&ca, 4, 5, &[])], Some(CrlLoss::Older)),
        (vec![delta(&ca, 1, 4, &[2])], Some(CrlLoss::Removed)),
        (vec![base(&ca, 1, &[]), delta(&ca, 1, 4, &[2])], None),
        (vec![base(&ca, 4, &[2])], None),
    ] {
        assert_eq!(NewCrls::new(&[file(&ca, &lists)]).loss(&before), expected);
    }
    assert_eq!(NewCrls::new(std::slice::from_ref(&before)).loss(&before), None);
}
