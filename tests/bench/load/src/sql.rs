//! The statements that our SQLite service and hiqlite both run.

/// The schema.
pub const CREATE: &str = "CREATE TABLE events (id INTEGER PRIMARY KEY, text TEXT NOT NULL)";
/// One write.
pub const INSERT: &str = "INSERT INTO events (text) VALUES (?1)";
