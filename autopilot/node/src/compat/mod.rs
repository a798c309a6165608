//! What exists only for earlier releases, translated where it enters or leaves the server.
//!
//! Each module serves the folder of the same name, and has its place in the order of folders. `deprecated` only
//! defines old names.
//!
//! Some differences need no translation, because the current forms make these parts optional. They must stay so:
//!
//! * Release 0.1.0 stores no initial state, and neither reads nor writes a command's metadata or the bytes that follow
//!   an encoded value. It cannot read a format entry, so one in the log shows that no member runs it.
//! * Release 0.1.1 starts a download over when it is asked to resume.
//! * Releases up to 0.1.2 report no generation in `/v1/agent/self`, and as leaders remove a server that prepares an
//!   urgent stop. The first release ignores `leave` too.
//! * Earlier releases record no lineage in a backup, report no applied index, and refuse the events of repairs. They
//!   let a member run with tokens that cannot authenticate it to its peers.
//! * In gossip they forward the reserved metadata keys without reading them, fill datagrams completely, and reconnect
//!   as if they joined. They show a forgotten member as left, and take `IDENTIFY` as proof that its sender is alive.

pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod deprecated;
pub(crate) mod machine;
pub(crate) mod maintenance;
pub(crate) mod node;
