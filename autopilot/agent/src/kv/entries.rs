//! An ordered map of keys to entries: a persistent tree with O(1) clones.
//!
//! Clones share unchanged nodes, so a reader of many keys takes a clone and needs no lock. An update copies the nodes
//! on the path to its key, or modifies them in place if they are not shared.
//!
//! Each node stores the size of its subtree, for balancing, and the subtree's highest modify index. Finding the index
//! of a prefix is therefore as fast as a key lookup, however many keys match.

pub(super) mod in_order;

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

/// A key's value and metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The value.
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

/// The maximum weight ratio of sibling subtrees. With [`ROTATE_ONCE`], one of the two parameter pairs for which a
/// single or double rotation is known to restore balance after an update or a join (Hirai and Yamamoto, 2011).
const DELTA: usize = 3;
/// See [`DELTA`].
const ROTATE_ONCE: usize = 2;
/// [`Entries::consume`] reads a subtree of this size in place.
const RELEASED_AT_ONCE: usize = 32;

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
    newest: u64,
}

fn count(link: &Link) -> usize {
    link.as_ref().map_or(0, |node| node.count)
}

fn newest(link: &Link) -> u64 {
    link.as_ref().map_or(0, |node| node.newest)
}

impl Node {
    /// Recomputes the subtree's size and highest modify index.
    fn sum_up(&mut self) {
        self.count = count(&self.left) + count(&self.right) + 1;
        self.newest = self.entry.modify_index.max(newest(&self.left)).max(newest(&self.right));
    }

    /// Copies this node with other children.
    fn above(&self, left: Link, right: Link) -> Arc<Self> {
        let mut node =
            Self { key: Arc::clone(&self.key), entry: self.entry.clone(), left, right, count: 0, newest: 0 };
        node.sum_up();
        Arc::new(node)
    }
}

impl Entries {
    pub(super) fn len(&self) -> usize {
        count(&self.root)
    }

    pub(super) fn get(&self, key: &str) -> Option<&Entry> {
        let mut at = &self.root;
        while let Some(node) = at {
            at = match key.cmp(&node.key) {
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
        self.root = merge(ahead_of(&self.root, prefix), behind(&self.root, prefix));
        before - self.len()
    }

    /// Returns the highest modify index under a prefix, or 0 if no key matches.
    pub(super) fn newest(&self, prefix: &str) -> u64 {
        let mut at = &self.root;
        while let Some(node) = at {
            at = match Side::of(&node.key, prefix) {
                Side::Ahead => &node.right,
                Side::Behind => &node.left,
                Side::Within => {
                    let outer = newest_from(&node.left, prefix).max(newest_to(&node.right, prefix));
                    return node.entry.modify_index.max(outer);
                }
            };
        }
        0
    }

    /// Iterates from the first key for which `pass` is false. `pass` must be true up to some key and false after it.
    pub(super) fn after(&self, pass: impl Fn(&str) -> bool) -> Iter<'_> {
        let mut waiting = Vec::new();
        let mut at = &self.root;
        while let Some(node) = at {
            if pass(&node.key) {
                at = &node.right;
            } else {
                waiting.push(&**node);
                at = &node.left;
            }
        }
        Iter { waiting }
    }

    pub(super) fn iter(&self) -> Iter<'_> {
        self.after(|_| false)
    }

    /// Visits all keys in order, and releases those that it has passed. A value that a clone has overwritten is then freed
    /// early.
    pub(super) fn consume<E>(self, visit: &mut impl FnMut(&str, &Entry) -> Result<(), E>) -> Result<(), E> {
        if self.len() <= RELEASED_AT_ONCE {
            return self.iter().try_for_each(|(key, entry)| visit(key, entry));
        }
        let Some(Node { key, entry, left, right, .. }) = self.root.map(Arc::unwrap_or_clone) else {
            return Ok(());
        };
        Self { root: left }.consume(visit)?;
        visit(&key, &entry)?;
        Self { root: right }.consume(visit)
    }

    /// The keys with a prefix.
    pub(super) fn below(&self, prefix: &str) -> impl Iterator<Item = (&str, &Entry)> {
        self.after(move |key| key < prefix).take_while(move |(key, _)| key.starts_with(prefix))
    }
}

/// The position of a key relative to a prefix range.
enum Side {
    Ahead,
    Within,
    Behind,
}

impl Side {
    fn of(key: &str, prefix: &str) -> Self {
        if key < prefix {
            Self::Ahead
        } else if key.starts_with(prefix) {
            Self::Within
        } else {
            Self::Behind
        }
    }
}

/// Returns the highest modify index under a prefix, in a subtree with no keys after the prefix range.
fn newest_from(mut at: &Link, prefix: &str) -> u64 {
    let mut found = 0;
    while let Some(node) = at {
        if &*node.key < prefix {
            at = &node.right;
        } else {
            found = found.max(node.entry.modify_index).max(newest(&node.right));
            at = &node.left;
        }
    }
    found
}

/// Returns the highest modify index under a prefix, in a subtree with no keys before the prefix range.
fn newest_to(mut at: &Link, prefix: &str) -> u64 {
    let mut found = 0;
    while let Some(node) = at {
        if node.key.starts_with(prefix) {
            found = found.max(node.entry.modify_index).max(newest(&node.left));
            at = &node.right;
        } else {
            at = &node.left;
        }
    }
    found
}

fn insert(at: &mut Link, key: &str, entry: Entry) {
    let Some(link) = at else {
        let newest = entry.modify_index;
        *at = Some(Arc::new(Node { key: key.into(), entry, left: None, right: None, count: 1, newest }));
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
fn remove(at: &mut Link, key: &str) {
    let Some(link) = at else { return };
    let node = Arc::make_mut(link);
    match key.cmp(&node.key) {
        Ordering::Less => remove(&mut node.left, key),
        Ordering::Greater => remove(&mut node.right, key),
        Ordering::Equal => {
            *at = merge(node.left.take(), node.right.take());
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
            && count(&child.left) >= ROTATE_ONCE * count(&child.right)
        {
            rotate_right(child);
        }
        rotate_left(link);
    } else if left + right > 1 && left > DELTA * right {
        if let Some(child) = &mut node.left
            && count(&child.right) >= ROTATE_ONCE * count(&child.left)
        {
            rotate_left(child);
        }
        rotate_right(link);
    } else {
        node.sum_up();
    }
}

/// The right child takes the place of its parent.
fn rotate_left(link: &mut Arc<Node>) {
    let node = Arc::make_mut(link);
    let Some(mut child) = node.right.take() else { return };
    let risen = Arc::make_mut(&mut child);
    node.right = risen.left.take();
    node.sum_up();
    risen.left = Some(Arc::clone(link));
    risen.sum_up();
    *link = child;
}

/// The left child takes the place of its parent.
fn rotate_right(link: &mut Arc<Node>) {
    let node = Arc::make_mut(link);
    let Some(mut child) = node.left.take() else { return };
    let risen = Arc::make_mut(&mut child);
    node.left = risen.right.take();
    node.sum_up();
    risen.right = Some(Arc::clone(link));
    risen.sum_up();
    *link = child;
}

/// Joins two trees and a middle node into a balanced tree.
fn join(left: Link, middle: &Node, right: Link) -> Arc<Node> {
    match (&left, &right) {
        (Some(node), _) if node.count > DELTA * count(&right).max(1) => {
            let mut joined = node.above(node.left.clone(), Some(join(node.right.clone(), middle, right)));
            balance(&mut joined);
            joined
        }
        (_, Some(node)) if node.count > DELTA * count(&left).max(1) => {
            let mut joined = node.above(Some(join(left, middle, node.left.clone())), node.right.clone());
            balance(&mut joined);
            joined
        }
        _ => {
            let mut joined = middle.above(left, right);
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

fn take_first(at: &mut Link) -> Option<Arc<Node>> {
    let link = at.as_mut()?;
    let node = Arc::make_mut(link);
    if node.left.is_some() {
        let first = take_first(&mut node.left);
        balance(link);
        return first;
    }
    let rest = node.right.take();
    std::mem::replace(at, rest)
}

/// Returns the keys before the prefix range.
fn ahead_of(at: &Link, prefix: &str) -> Link {
    let node = at.as_ref()?;
    match Side::of(&node.key, prefix) {
        Side::Ahead => Some(join(node.left.clone(), node, ahead_of(&node.right, prefix))),
        Side::Within | Side::Behind => ahead_of(&node.left, prefix),
    }
}

/// Returns the keys after the prefix range.
fn behind(at: &Link, prefix: &str) -> Link {
    let node = at.as_ref()?;
    match Side::of(&node.key, prefix) {
        Side::Behind => Some(join(behind(&node.left, prefix), node, node.right.clone())),
        Side::Within | Side::Ahead => behind(&node.right, prefix),
    }
}

/// Entries in the order of their keys.
pub(super) struct Iter<'a> {
    /// The stack of nodes to visit. Each is followed by its right subtree.
    waiting: Vec<&'a Node>,
}

impl<'a> Iterator for Iter<'a> {
    type Item = (&'a str, &'a Entry);

    fn next(&mut self) -> Option<Self::Item> {
        let node = self.waiting.pop()?;
        let mut at = &node.right;
        while let Some(next) = at {
            self.waiting.push(next);
            at = &next.left;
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
    fn consuming_frees_the_values_that_it_has_passed() {
        let (first, mut tree, mut seen) = (Bytes::from(vec![1]), Entries::default(), Vec::new());
        (0..1000).for_each(|index| tree.insert(&format!("{index:03}"), entry(index)));
        tree.insert("000", Entry { value: first.clone(), ..entry(0) });
        let mut visit = |_: &str, entry: &Entry| {
            seen.push(entry.create_index);
            if entry.create_index < 100 || first.is_unique() { Ok(()) } else { Err(entry.create_index) }
        };
        assert_eq!(tree.consume(&mut visit), Ok(()));
        assert_eq!(seen, Vec::from_iter(0..1000));
    }

    /// Checks the balance and summary of every node, and returns the height.
    pub(super) fn check(link: &Link) -> usize {
        let Some(node) = link else { return 0 };
        let height = check(&node.left).max(check(&node.right)) + 1;
        let (left, right) = (count(&node.left), count(&node.right));
        assert!(left + right <= 1 || (left <= DELTA * right && right <= DELTA * left), "{left} and {right}");
        let mut summed = Node::clone(node);
        summed.sum_up();
        assert_eq!((summed.count, summed.newest), (node.count, node.newest));
        height
    }

    fn same(tree: &Entries, model: &BTreeMap<String, u64>, prefix: &str) {
        check(&tree.root);
        let found = tree.iter().map(|(key, entry)| (key, entry.modify_index));
        assert!(found.eq(model.iter().map(|(key, index)| (key.as_str(), *index))));
        assert_eq!(tree.len(), model.len());
        let below = || model.iter().filter(|(key, _)| key.starts_with(prefix));
        assert!(tree.below(prefix).map(|(key, _)| key).eq(below().map(|(key, _)| key.as_str())));
        assert_eq!(tree.newest(prefix), below().map(|(_, index)| *index).max().unwrap_or(0), "{prefix:?}");
        for key in model.keys() {
            assert_eq!(tree.get(key).map(|entry| entry.modify_index), model.get(key).copied());
        }
    }

    #[test]
    fn it_holds_what_an_ordered_map_holds_and_copies_stay_as_they_were() {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(11);
        for _ in 0..40 {
            let (mut tree, mut model) = (Entries::default(), BTreeMap::<String, u64>::new());
            let mut copy = (tree.clone(), model.clone());
            for index in 1..300 {
                let number: u32 = random.random_range(0..1000);
                // One to four digits, so that some keys are prefixes of others.
                let key = format!("{number:o}");
                match random.random_range(0..20) {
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
                same(&tree, &model, &key[..1]);
            }
            same(&copy.0, &copy.1, "1");
        }
    }

    #[test]
    fn keys_that_come_in_order_do_not_make_it_high() {
        let mut tree = Entries::default();
        for index in 0..10_000 {
            tree.insert(&format!("{index:05}"), entry(index));
        }
        assert!(check(&tree.root) <= 24, "{}", check(&tree.root));
        assert_eq!(tree.remove_prefix("04"), 1000);
        assert_eq!(tree.newest("0"), 9999);
        check(&tree.root);
        let mut rest = tree.after(|key| key <= "03998").map(|(key, _)| key);
        assert_eq!((rest.next(), rest.next()), (Some("03999"), Some("05000")));
    }
}
