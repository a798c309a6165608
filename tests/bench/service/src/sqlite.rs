//! The service on `autopilot-sqlite`.

use autopilot_sqlite::rusqlite::Connection;
use autopilot_sqlite::{Context, Node};
use load::{Error, Options, PAYLOAD, sql};
use serde::{Deserialize, Serialize};

const NOTES: &str = "CREATE TABLE notes (key TEXT PRIMARY KEY NOT NULL, text TEXT NOT NULL)";
const APPEND: &str = "INSERT INTO notes VALUES (?1, ?2) ON CONFLICT (key) DO UPDATE SET text = text || ?2";

type Server = Node<Command>;

#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    Insert(String),
    Append { key: String, text: String },
}

impl autopilot_sqlite::Command for Command {
    type Response = usize;
    const MIGRATIONS: &'static [&'static str] = &[sql::CREATE, NOTES];

    fn apply(self, db: &Connection, _: &Context) -> autopilot_sqlite::Result<usize> {
        Ok(match self {
            Self::Insert(text) => db.prepare_cached(sql::INSERT)?.execute([text])?,
            Self::Append { key, text } => db.prepare_cached(APPEND)?.execute([key, text])?,
        })
    }
}

async fn propose(node: Server, command: Command) -> Result<(), Error> {
    Ok(node.propose(&command).await?.map(drop)?)
}

pub(crate) async fn append(node: Server, key: String, text: String) -> Result<(), Error> {
    propose(node, Command::Append { key, text }).await
}

pub(crate) async fn measure_inserts() -> Result<(), Error> {
    let options = Options::from_args();
    let node = crate::start(autopilot_sqlite::builder("bench"), &options).await?;
    if node.is_leader() {
        let (leader, text) = (node.clone(), str::from_utf8(&PAYLOAD)?);
        let client = move || propose(leader.clone(), Command::Insert(text.to_owned()));
        load::measure(vec![client; options.require("clients")], options.require("seconds")).await;
    }
    Ok(node.run_until(std::future::pending()).await?)
}
