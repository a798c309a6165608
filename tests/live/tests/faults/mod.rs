//! Real processes that are killed, replaced and fed nonsense.

mod bad_input;
mod conditions;
mod full_disk;
mod gossip_keys;
mod hand;
mod kill9;
mod leaving;
mod lifecycle;
mod long_reads;
mod lost_disks;
mod quorum;
mod reporting;
mod returns;
mod stories;
mod tls;
