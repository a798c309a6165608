//! The rules of earlier releases. An entry keeps them if such a release may apply it too, or has done so.

use autopilot_node::Context;

use crate::schema::mentions;

/// Raise it with every change of what a command or a migration accepts, rejects or stores.
pub(crate) const REVISION: u32 = 2;

pub(crate) const fn follows_0_1_3(context: &Context) -> bool {
    context.budget.is_none()
}

/// Also true of the entries of earlier releases.
pub(crate) const fn follows_0_1_4(context: &Context) -> bool {
    context.revision == 0
}

/// Up to release 0.1.6, a command may use the scores of a full-text search.
pub(crate) const fn allows_scores(context: &Context) -> bool {
    context.revision < 2
}

/// How release 0.1.4 recognizes a statement that may extend a value recursively: its text has `with`, `union` and a way to
/// build text, even inside a name.
pub(crate) fn may_grow(sql: &str) -> bool {
    mentions(sql, "union")
        && mentions(sql, "with")
        && ["||", "concat", "format", "printf", "replace", "json"].iter().any(|word| mentions(sql, word))
}
