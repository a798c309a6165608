//! Tests that the codec loses no data, within one version of a type and between an old and a new one.

use std::collections::{BTreeMap, BinaryHeap, HashMap, HashSet};
use std::fmt::Debug;
use std::time::{Duration, SystemTime};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::*;

/// Encodes a value as one version does, and decodes it as another. A file must give the same results as memory.
fn send<From: Serialize + DeserializeOwned, To: Serialize + DeserializeOwned>(
    value: &From,
) -> Result<To, String> {
    let bytes = Encoder::default().encode(value).map_err(|error| error.to_string())?;
    let directory = tempfile::tempdir().expect("a directory");
    let file = || Encoded::with_limits(directory.path(), 7 + bytes.len() / 20, 0);
    let mut stored = file();
    let encoding = UnverifiedEncoding::new(value, file()).expect("encoded");
    Encoder::<From>::default().verify(&encoding, &mut stored, || unreachable!()).expect("verified");
    assert_eq!(stored.load().expect("read"), bytes);
    let decoded = decode_lossless(&bytes).map_err(|error| error.to_string());
    assert_eq!(
        decode_encoded::<To>(&stored).err().map(|error| error.to_string()).as_ref(),
        decoded.as_ref().err()
    );
    decoded
}

#[track_caller]
fn assert_error<T: Debug>(result: Result<T, String>, part: &str) {
    let error = result.expect_err("an error");
    assert!(error.contains(part), "{error}");
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Old {
    name: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
enum Priority {
    #[default]
    Normal,
    High,
}

const fn three() -> u8 {
    3
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct New {
    name: String,
    #[serde(default)]
    priority: Priority,
    #[serde(default = "three")]
    retries: u8,
    owner: Option<String>,
}

fn new() -> New {
    New { name: "resize".to_owned(), priority: Priority::Normal, retries: 3, owner: None }
}

#[test]
fn unknown_fields_are_ignored_only_at_their_default() {
    assert_eq!(send(&new()), Ok(Old { name: "resize".to_owned() }));
    assert_eq!(send(&new()), Ok(new()));
    assert_error(send::<_, Old>(&New { priority: Priority::High, ..new() }), "Old has no field `priority`");
    assert_error(send::<_, Old>(&New { retries: 0, ..new() }), "`retries`");
    assert_error(send::<_, Old>(&New { owner: Some("w".to_owned()), ..new() }), "`owner`");
}

#[test]
fn cached_defaults_apply_to_later_values() {
    let encoder = Encoder::default();
    for (retries, is_accepted) in [(0, false), (3, true), (1, false), (3, true)] {
        let bytes = encoder.encode(&New { retries, ..new() }).expect("encoded");
        assert_eq!(decode_lossless::<Old>(&bytes).is_ok(), is_accepted, "{retries}");
    }
}

#[test]
fn lost_value_in_large_map_is_detected() {
    let mut jobs: HashMap<String, Vec<New>> =
        (0..500).map(|id| (format!("job {id}"), vec![new(); 2])).collect();
    assert_eq!(send::<_, HashMap<String, Vec<Old>>>(&jobs).map(|jobs| jobs.len()), Ok(500));
    jobs.insert("name".to_owned(), vec![new(), New { retries: 9, ..new() }]);
    assert_error(send::<_, HashMap<String, Vec<Old>>>(&jobs), "`retries`");
}

#[test]
fn tagged_enums_and_flattened_structs_are_checked() {
    #[derive(Debug, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Tagged<T> {
        Add(T),
    }
    #[derive(Debug, Serialize, Deserialize)]
    struct Flat<T> {
        #[serde(flatten)]
        job: T,
    }
    assert!(send::<_, Tagged<Old>>(&Tagged::Add(new())).is_ok());
    assert_error(send::<_, Tagged<Old>>(&Tagged::Add(New { retries: 0, ..new() })), "`retries`");
    assert_error(send::<_, Flat<Old>>(&Flat { job: New { retries: 0, ..new() } }), "has no field");
}

#[test]
fn renamed_or_removed_fields_must_be_declared() {
    #[derive(Debug, Serialize, Deserialize)]
    struct Renamed {
        name: String,
        holder: Option<String>,
    }
    #[derive(Debug, Serialize, Deserialize)]
    struct Aliased {
        name: String,
        #[serde(alias = "owner")]
        holder: Option<String>,
    }
    #[derive(Debug, Serialize, Deserialize)]
    struct Retired {
        name: String,
        #[serde(default, skip_serializing, rename = "owner")]
        _owner: Option<String>,
    }
    let owned = New { owner: Some("w".to_owned()), ..new() };
    assert_error(send::<_, Renamed>(&owned), "Renamed has no field `owner`");
    assert_eq!(send::<_, Aliased>(&owned).map(|job| job.holder), Ok(owned.owner.clone()));
    assert!(send::<_, Retired>(&owned).is_ok());
}

#[test]
fn lossy_round_trips_are_rejected() {
    #[derive(Debug, Serialize, Deserialize)]
    enum Command {
        Patch { id: u64, owner: Option<Option<String>> },
    }
    #[derive(Debug, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Amount {
        Small(u32),
        Large(u64),
    }
    #[derive(Debug, Serialize, Deserialize)]
    struct Job {
        #[serde(skip_serializing_if = "Vec::is_empty")]
        tags: Vec<String>,
    }
    assert!(send::<_, Command>(&Command::Patch { id: 1, owner: None }).is_ok());
    assert_error(
        send::<_, Command>(&Command::Patch { id: 1, owner: Some(None) }),
        "Command.Patch.owner decodes",
    );
    assert_error(send::<_, Amount>(&Amount::Large(1)), "Amount decodes");
    assert_error(send::<_, Vec<Job>>(&vec![Job { tags: Vec::new() }]), "at [0]: missing field `tags`");
    assert_error(encode_checked(&Some(())).map_err(|error| error.to_string()), "Option<()> decodes");
}

#[test]
fn ordinary_values_pass() {
    let set: HashSet<u64> = (0..100).collect();
    let heap: BinaryHeap<i8> = (-50..50).collect();
    let keys = BTreeMap::from([((1_u8, 'x'), (f64::NAN, u128::MAX)), ((2, 'y'), (-0.0, 0))]);
    let json =
        json!({ "a": [1, -2, 0.5, null, { "b": "c" }], "long": "x".repeat(70_000), "k".repeat(300): 1 });
    let time = (SystemTime::UNIX_EPOCH + Duration::from_millis(5), std::net::Ipv4Addr::LOCALHOST);
    let value =
        (set, heap, keys, json, time, Ok::<(), String>(()), bytes::Bytes::from_static(b"raw").to_vec());
    let mut bytes = Encoder::default().encode(&value).expect("encoded");
    bytes.extend(b"rest");
    assert_eq!(trailing_bytes(&bytes), b"rest");
    assert_eq!(
        difference(&value, &decode_lossless(&bytes).expect("decoded"), SequenceOrder::Significant).ok(),
        Some(None)
    );
    (0..200).for_each(|length| assert!(trailing_bytes(&bytes[..length]).is_empty()));
}

#[test]
fn list_order_matters_only_if_significant() {
    let (one, other) = (vec![1, 2], vec![2, 1]);
    assert_eq!(difference(&one, &other, SequenceOrder::Ignored).ok(), Some(None));
    assert_eq!(difference(&one, &other, SequenceOrder::Significant).ok(), Some(Some(String::new())));
}

#[test]
fn replica_digest_counts_order_only_in_ordered_types() {
    /// Stands for a hash collection that is serialized through a `Vec`.
    struct Converted([u8; 2]);

    impl Serialize for Converted {
        fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            self.0.to_vec().serialize(serializer)
        }
    }

    fn differs<T: Serialize>(collect: impl Fn([u8; 2]) -> T) -> bool {
        let digest =
            |items| replica_digest(&BTreeMap::from([("key", Some(collect(items)))])).expect("a digest");
        digest([1, 2]) != digest([2, 1])
    }

    assert!(differs(Vec::from) && differs(std::collections::VecDeque::from) && differs(Box::<[u8]>::from));
    assert!(!differs(Converted) && (0..20).all(|_| !differs(HashSet::from)));
}

#[test]
fn nested_defaults_of_a_long_list_are_flagged() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    #[serde(default)]
    struct Inner {
        one: u8,
        two: u8,
        three: u8,
    }

    #[derive(Clone, Default, Serialize, Deserialize)]
    #[serde(default)]
    struct Outer {
        name: String,
        inner: Inner,
    }

    let mut list = vec![Outer::default(); 2500];
    assert_eq!(send::<_, Vec<Old>>(&list).map(|list| list.len()), Ok(2500));
    list[2400].inner.two = 2;
    assert_error(send::<_, Vec<Old>>(&list), "`inner`");
}
