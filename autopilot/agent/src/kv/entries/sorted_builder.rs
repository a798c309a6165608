//! Builds the balanced tree of the key-value store from sorted keys, creating each node once in its final position.

use std::sync::Arc;

use super::{Entries, Entry, Link, Node, join};

/// The keys so far, as perfect trees of decreasing height, like the bits of a binary counter.
#[derive(Default)]
pub(in crate::kv) struct SortedBuilder {
    /// Each node has a perfect left subtree of this height, and no right subtree yet.
    stack: Vec<(Node, u32)>,
}

impl SortedBuilder {
    /// Adds a key. Returns `false` and changes nothing unless it sorts after the previous key.
    pub(in crate::kv) fn push(&mut self, key: &str, entry: Entry) -> bool {
        if self.stack.last().is_some_and(|(last, _)| *last.key >= *key) {
            return false;
        }
        let (mut full, mut height): (Link, u32) = (None, 0);
        // Two perfect trees of equal height and a middle node form a taller one.
        while let Some((mut node, _)) = self.stack.pop_if(|(_, left)| *left == height) {
            node.right = full;
            node.update_summary();
            full = Some(Arc::new(node));
            height += 1;
        }
        // `update_summary` fills in the summary later.
        let node = Node { key: key.into(), entry, left: full, right: None, count: 0, bytes: 0, max_index: 0 };
        self.stack.push((node, height));
        true
    }

    pub(in crate::kv) fn finish(self) -> Entries {
        let rest = self.stack.into_iter().rev();
        Entries { root: rest.fold(None, |right, (mut node, _)| Some(join(node.left.take(), &node, right))) }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{check, entry};
    use super::*;

    #[test]
    fn tree_is_balanced_for_any_key_count() {
        let mut all = Vec::new();
        for count in 0..400 {
            let mut keys = SortedBuilder::default();
            assert!(all.iter().all(|key: &String| keys.push(key, entry(7))));
            let tree = keys.finish();
            check(&tree.root);
            assert!(tree.iter().map(|(key, _)| key).eq(all.iter().map(String::as_str)), "{count} keys");
            all.push(format!("{count:03}"));
        }
    }

    #[test]
    fn out_of_order_key_is_rejected() {
        let mut keys = SortedBuilder::default();
        let accepted = ["b", "b", "a", "c"].map(|key| keys.push(key, entry(1)));
        assert_eq!(accepted, [true, false, false, true]);
        assert_eq!(keys.finish().iter().map(|(key, _)| key).collect::<Vec<_>>(), ["b", "c"]);
    }
}
