//! Knows which requests to an application have a large response in progress. The next such request can then wait for
//! memory before its handler runs.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// Keeps a request known while it or a clone exists.
pub(crate) type Download = Arc<()>;

/// By path and query.
#[derive(Debug, Default)]
pub(crate) struct Downloads(Mutex<HashMap<(String, String), Weak<()>>>);

impl Downloads {
    pub(crate) fn find(&self, path: &str, query: &str) -> Option<Download> {
        self.0.lock().get(&(path.to_owned(), query.to_owned()))?.upgrade()
    }

    pub(crate) fn add(&self, path: &str, query: &str) -> Download {
        let mut all = self.0.lock();
        all.retain(|_, download| download.strong_count() > 0);
        let known = all.entry((path.to_owned(), query.to_owned())).or_default();
        let download = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&download);
        download
    }
}
