//! An ordered map of keys to entries: a persistent tree with O(1) clones.
//!
//! Clones share unchanged nodes, so a reader of many keys takes a clone and needs no lock. An update copies the nodes
//! on the path to its key, or modifies them in place if they are not shared.
//!
//! Each node stores the size of its subtree, for balancing, and the subtree's highest modify index. Finding the index
//! of a prefix is therefore as fast as a key lookup, however many keys match.

pub(super) mod sorted_builder;

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

/// A key's value and metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The bytes that the client stored.
    pub value: Bytes,
    /// An opaque number set by the client.
    pub flags: u64,
    /// The log index at which the key was created.
    pub create_index: u64,
    /// The log index of the last change.
    pub modify_index: u64,
}

impl Entry {
    /// The placeholder for a missing key.
    pub(super) const NONE: Self = Self { value: Bytes::new(), flags: 0, create_index: 0, modify_index: 0 };
}

/// The maximum weight ratio of sibling subtrees. With [`RATIO`], one of the two parameter pairs for which a
/// single or double rotation is known to restore balance after an update or a join (Hirai and Yamamoto, 2011).
const DELTA: usize = 3;
/// See [`DELTA`].
const RATIO: usize = 2;
/// [`Entries::consume`] iterates over a subtree up to this size without freeing its nodes one by one.
const CONSUME_IN_PLACE_MAX: usize = 32;

/// All keys. Cloning is O(1).
#[derive(Clone, Default)]
pub(super) struct Entries {
    root: Link,
}

type Link = Option<Arc<Node>>;

#[derive(Clone)]
struct Node {
    key: Arc<str>,
    entry: Entry,
    left: Link,
    right: Link,
    count: usize,
    /// The size of the keys and values in the subtree.
    bytes: usize,
    max_index: u64,
}

fn count(link: &Link) -> usize {
    link.as_ref().map_or(0, |node| node.count)
}

fn bytes(link: &Link) -> usize {
    link.as_ref().map_or(0, |node| node.bytes)
}

fn max_index(link: &Link) -> u64 {
    link.as_ref().map_or(0, |node| node.max_index)
}

impl Node {
    /// Recomputes the subtree's size and highest modify index.
    fn update_summary(&mut self) {
        self.count = count(&self.left) + count(&self.right) + 1;
        self.bytes = bytes(&self.left) + bytes(&self.right) + self.key.len() + self.entry.value.len();
        self.max_index = self.entry.modify_index.max(max_index(&self.left)).max(max_index(&self.right));
    }

    /// Copies this node with other children.
    fn with_children(&self, left: Link, right: Link) -> Arc<Self> {
        let mut node = Self {
            key: Arc::clone(&self.key),
            entry: self.entry.clone(),
            left,
            right,
            count: 0,
            bytes: 0,
            max_index: 0,
        };
        node.update_summary();
        Arc::new(node)
    }
}

impl Entries {
    pub(super) fn len(&self) -> usize {
        count(&self.root)
    }

    /// The size of all keys and values.
    pub(super) fn bytes(&self) -> usize {
        bytes(&self.root)
    }

    pub(super) fn get(&self, key: &str) -> Option<&Entry> {
        let mut cursor = &self.root;
        while let Some(node) = cursor {
            cursor = match key.cmp(&node.key) {
                Ordering::Less => &node.left,
                Ordering::Equal => return Some(&node.entry),
                Ordering::Greater => &node.right,
            };
        }
        None
    }

    pub(super) fn insert(&mut self, key: &str, entry: Entry) {
        insert(&mut self.root, key, entry);
    }

    pub(super) fn remove(&mut self, key: &str) {
        // Avoid copying the path to a missing key.
        if self.get(key).is_some() {
            remove(&mut self.root, key);
        }
    }

    /// Removes all keys with a prefix, and returns how many there were.
    pub(super) fn remove_prefix(&mut self, prefix: &str) -> usize {
        let before = self.len();
        self.root = merge(before_prefix(&self.root, prefix), after_prefix(&self.root, prefix));
        before - self.len()
    }

    /// Returns the highest modify index under a prefix, or 0 if no key matches.
    pub(super) fn max_index(&self, prefix: &str) -> u64 {
        let mut cursor = &self.root;
        while let Some(node) = cursor {
            cursor = match Side::of(&node.key, prefix) {
                Side::Before => &node.right,
                Side::After => &node.left,
                Side::Within => {
                    let outer = max_index_from(&node.left, prefix).max(max_index_to(&node.right, prefix));
                    return node.entry.modify_index.max(outer);
                }
            };
        }
        0
    }

    /// Visits the keys with a higher modify index than `index`, and skips the subtrees that have none.
    pub(super) fn modified_after(&self, index: u64, mut visit: impl FnMut(&str)) {
        let mut stack = vec![&self.root];
        while let Some(link) = stack.pop() {
            let Some(node) = link.as_ref().filter(|node| node.max_index > index) else { continue };
            if node.entry.modify_index > index {
                visit(&node.key);
            }
            stack.extend([&node.left, &node.right]);
        }
    }

    /// Iterates from the first key for which `skip` is false. `skip` must be true up to some key and false after it.
    pub(super) fn after(&self, skip: impl Fn(&str) -> bool) -> Iter<'_> {
        let mut stack = Vec::new();
        let mut cursor = &self.root;
        while let Some(node) = cursor {
            if skip(&node.key) {
                cursor = &node.right;
            } else {
                stack.push(&**node);
                cursor = &node.left;
            }
        }
        Iter { stack }
    }

    pub(super) fn iter(&self) -> Iter<'_> {
        self.after(|_| false)
    }

    /// Visits all keys in order, and drops each node once it is visited. A value that has since been overwritten in a
    /// clone is then freed early.
    pub(super) fn consume<E>(self, visit: &mut impl FnMut(&str, &Entry) -> Result<(), E>) -> Result<(), E> {
        if self.len() <= CONSUME_IN_PLACE_MAX {
            return self.iter().try_for_each(|(key, entry)| visit(key, entry));
        }
        let Some(Node { key, entry, left, right, .. }) = self.root.map(Arc::unwrap_or_clone) else {
            return Ok(());
        };
        Self { root: left }.consume(visit)?;
        visit(&key, &entry)?;
        Self { root: right }.consume(visit)
    }

    pub(super) fn with_prefix(&self, prefix: &str) -> impl Iterator<Item = (&str, &Entry)> {
        self.after(move |key| key < prefix).take_while(move |(key, _)| key.starts_with(prefix))
    }
}

/// The position of a key relative to a prefix range.
enum Side {
    Before,
    Within,
    After,
}

impl Side {
    fn of(key: &str, prefix: &str) -> Self {
        if key < prefix {
            Self::Before
        } else if key.starts_with(prefix) {
            Self::Within
        } else {
            Self::After
        }
    }
}

/// Returns the highest modify index under a prefix, in a subtree with no keys after the prefix range.
fn max_index_from(mut cursor: &Link, prefix: &str) -> u64 {
    let mut found = 0;
    while let Some(node) = cursor {
        if &*node.key < prefix {
            cursor = &node.right;
        } else {
            found = found.max(node.entry.modify_index).max(max_index(&node.right));
            cursor = &node.left;
        }
    }
    found
}

/// Returns the highest modify index under a prefix, in a subtree with no keys before the prefix range.
fn max_index_to(mut cursor: &Link, prefix: &str) -> u64 {
    let mut found = 0;
    while let Some(node) = cursor {
        if node.key.starts_with(prefix) {
            found = found.max(node.entry.modify_index).max(max_index(&node.left));
            cursor = &node.right;
        } else {
            cursor = &node.left;
        }
    }
    found
}

fn insert(cursor: &mut Link, key: &str, entry: Entry) {
    let Some(link) = cursor else {
        let max_index = entry.modify_index;
        let bytes = key.len() + entry.value.len();
        *cursor = Some(Arc::new(Node {
            key: key.into(),
            entry,
            left: None,
            right: None,
            count: 1,
            bytes,
            max_index,
        }));
        return;
    };
    let node = Arc::make_mut(link);
    match key.cmp(&node.key) {
        Ordering::Less => insert(&mut node.left, key, entry),
        Ordering::Equal => node.entry = entry,
        Ordering::Greater => insert(&mut node.right, key, entry),
    }
    balance(link);
}

/// Removes a key, which must exist.
fn remove(cursor: &mut Link, key: &str) {
    let Some(link) = cursor else { return };
    let node = Arc::make_mut(link);
    match key.cmp(&node.key) {
        Ordering::Less => remove(&mut node.left, key),
        Ordering::Greater => remove(&mut node.right, key),
        Ordering::Equal => {
            *cursor = merge(node.left.take(), node.right.take());
            return;
        }
    }
    balance(link);
}

/// Recomputes a node's summary, and rotates it if it is unbalanced.
fn balance(link: &mut Arc<Node>) {
    let node = Arc::make_mut(link);
    let (left, right) = (count(&node.left), count(&node.right));
    if left + right > 1 && right > DELTA * left {
        if let Some(child) = &mut node.right
            && count(&child.left) >= RATIO * count(&child.right)
        {
            rotate_right(child);
        }
        rotate_left(link);
    } else if left + right > 1 && left > DELTA * right {
        if let Some(child) = &mut node.left
            && count(&child.right) >= RATIO * count(&child.left)
        {
            rotate_left(child);
        }
        rotate_right(link);
    } else {
        node.update_summary();
    }
}

/// The right child takes the place of its parent.
fn rotate_left(link: &mut Arc<Node>) {
    let node = Arc::make_mut(link);
    let Some(mut child) = node.right.take() else { return };
    let pivot = Arc::make_mut(&mut child);
    node.right = pivot.left.take();
    node.update_summary();
    pivot.left = Some(Arc::clone(link));
    pivot.update_summary();
    *link = child;
}

/// The left child takes the place of its parent.
fn rotate_right(link: &mut Arc<Node>) {
    let node = Arc::make_mut(link);
    let Some(mut child) = node.left.take() else { return };
    let pivot = Arc::make_mut(&mut child);
    node.left = pivot.right.take();
    node.update_summary();
    pivot.right = Some(Arc::clone(link));
    pivot.update_summary();
    *link = child;
}

/// Joins two trees and a middle node into a balanced tree.
fn join(left: Link, middle: &Node, right: Link) -> Arc<Node> {
    match (&left, &right) {
        (Some(node), _) if node.count > DELTA * count(&right).max(1) => {
            let mut joined =
                node.with_children(node.left.clone(), Some(join(node.right.clone(), middle, right)));
            balance(&mut joined);
            joined
        }
        (_, Some(node)) if node.count > DELTA * count(&left).max(1) => {
            let mut joined =
                node.with_children(Some(join(left, middle, node.left.clone())), node.right.clone());
            balance(&mut joined);
            joined
        }
        _ => {
            let mut joined = middle.with_children(left, right);
            balance(&mut joined);
            joined
        }
    }
}

/// Joins two trees without a middle node.
fn merge(left: Link, mut right: Link) -> Link {
    if left.is_none() {
        return right;
    }
    let Some(first) = take_first(&mut right) else { return left };
    Some(join(left, &first, right))
}

fn take_first(cursor: &mut Link) -> Option<Arc<Node>> {
    let link = cursor.as_mut()?;
    let node = Arc::make_mut(link);
    if node.left.is_some() {
        let first = take_first(&mut node.left);
        balance(link);
        return first;
    }
    let rest = node.right.take();
    std::mem::replace(cursor, rest)
}

/// Returns the keys before the prefix range.
fn before_prefix(cursor: &Link, prefix: &str) -> Link {
    let node = cursor.as_ref()?;
    match Side::of(&node.key, prefix) {
        Side::Before => Some(join(node.left.clone(), node, before_prefix(&node.right, prefix))),
        Side::Within | Side::After => before_prefix(&node.left, prefix),
    }
}

/// Returns the keys after the prefix range.
fn after_prefix(cursor: &Link, prefix: &str) -> Link {
    let node = cursor.as_ref()?;
    match Side::of(&node.key, prefix) {
        Side::After => Some(join(after_prefix(&node.left, prefix), node, node.right.clone())),
        Side::Within | Side::Before => after_prefix(&node.right, prefix),
    }
}

/// Entries in the order of their keys.
pub(super) struct Iter<'a> {
    /// The stack of nodes to visit. Each is followed by its right subtree.
    stack: Vec<&'a Node>,
}

impl<'a> Iterator for Iter<'a> {
    type Item = (&'a str, &'a Entry);

    fn next(&mut self) -> Option<Self::Item> {
        let node = self.stack.pop()?;
        let mut cursor = &node.right;
        while let Some(next) = cursor {
            self.stack.push(next);
            cursor = &next.left;
        }
        Some((&node.key, &node.entry))
    }
}

impl PartialEq for Entries {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for Entries {}

impl fmt::Debug for Entries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::rngs::Xoshiro256PlusPlus;
    use rand::{RngExt, SeedableRng};

    use super::*;

    pub(super) fn entry(index: u64) -> Entry {
        Entry { value: Bytes::new(), flags: 0, create_index: index, modify_index: index }
    }

    #[test]
    fn consume_frees_visited_values() {
        let (first, mut tree, mut visited) = (Bytes::from(vec![1]), Entries::default(), Vec::new());
        (0..1000).for_each(|index| tree.insert(&format!("{index:03}"), entry(index)));
        tree.insert("000", Entry { value: first.clone(), ..entry(0) });
        let mut visit = |_: &str, entry: &Entry| {
            visited.push(entry.create_index);
            if entry.create_index < 100 || first.is_unique() { Ok(()) } else { Err(entry.create_index) }
        };
        assert_eq!(tree.consume(&mut visit), Ok(()));
        assert_eq!(visited, Vec::from_iter(0..1000));
    }

    /// Checks the balance and summary of every node, and returns the height.
    pub(super) fn check(link: &Link) -> usize {
        let Some(node) = link else { return 0 };
        let height = check(&node.left).max(check(&node.right)) + 1;
        let (left, right) = (count(&node.left), count(&node.right));
        assert!(left + right <= 1 || (left <= DELTA * right && right <= DELTA * left), "{left} and {right}");
        let mut recomputed = Node::clone(node);
        recomputed.update_summary();
        assert_eq!((recomputed.count, recomputed.max_index), (node.count, node.max_index));
        height
    }

    fn assert_matches_model(tree: &Entries, model: &BTreeMap<String, u64>, prefix: &str) {
        check(&tree.root);
        let found = tree.iter().map(|(key, entry)| (key, entry.modify_index));
        assert!(found.eq(model.iter().map(|(key, index)| (key.as_str(), *index))));
        assert_eq!(tree.len(), model.len());
        let matching = || model.iter().filter(|(key, _)| key.starts_with(prefix));
        assert!(tree.with_prefix(prefix).map(|(key, _)| key).eq(matching().map(|(key, _)| key.as_str())));
        assert_eq!(
            tree.max_index(prefix),
            matching().map(|(_, index)| *index).max().unwrap_or(0),
            "{prefix:?}"
        );
        for key in model.keys() {
            assert_eq!(tree.get(key).map(|entry| entry.modify_index), model.get(key).copied());
        }
    }

    #[test]
    fn tree_matches_btreemap_and_clones_stay_unchanged() {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(11);
        for _ in 0..40 {
            let (mut tree, mut model) = (Entries::default(), BTreeMap::<String, u64>::new());
            let mut copy = (tree.clone(), model.clone());
            for index in 1..300 {
                let number: u32 = rng.random_range(0..1000);
                // One to four digits, so that some keys are prefixes of others.
                let key = format!("{number:o}");
                match rng.random_range(0..20) {
                    0 => {
                        let before = model.len();
                        model.retain(|known: &String, _| !known.starts_with(&key));
                        assert_eq!(tree.remove_prefix(&key), before - model.len());
                    }
                    1..=5 => {
                        tree.remove(&key);
                        model.remove(&key);
                    }
                    6 => copy = (tree.clone(), model.clone()),
                    _ => {
                        tree.insert(&key, entry(index));
                        model.insert(key.clone(), index);
                    }
                }
                assert_matches_model(&tree, &model, &key[..1]);
            }
            assert_matches_model(&copy.0, &copy.1, "1");
        }
    }
}
