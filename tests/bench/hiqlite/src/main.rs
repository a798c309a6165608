//! One server of hiqlite. The first one leads: it runs the load of `service --state inserts`, and prints the result.

use std::time::Duration;

use hiqlite::{LogSync, Node, NodeConfig, Param};
use load::{Error, Options, PAYLOAD, sql};

const SECRET: &str = "only for this benchmark";

#[tokio::main]
async fn main() -> Result<(), Error> {
    let options = Options::from_args();
    let (host, members): (String, String) = (options.require("bind"), options.require("members"));
    let members = || (1..).zip(members.split(','));
    let node = |(id, host)| Node { id, addr_raft: format!("{host}:8100"), addr_api: format!("{host}:8200") };
    let (node_id, _) = members().find(|(_, it)| *it == host).ok_or("--bind is not in --members")?;
    let database = hiqlite::start_node(NodeConfig {
        node_id,
        nodes: members().map(node).collect(),
        listen_addr_api: host.clone().into(),
        listen_addr_raft: host.into(),
        data_dir: options.require::<String>("data-dir").into(),
        wal_sync: LogSync::Immediate,
        secret_raft: SECRET.to_owned(),
        secret_api: SECRET.to_owned(),
        ..NodeConfig::default()
    })
    .await?;
    // The others join one at a time.
    while database.metrics_db().await?.membership_config.voter_ids().count() < members().count()
        || !database.is_leader_db().await
    {
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    database.execute(sql::CREATE, Vec::new()).await?;
    let (leader, text) = (database.clone(), str::from_utf8(&PAYLOAD)?);
    let client = move || {
        let leader = leader.clone();
        async move { Ok(leader.execute(sql::INSERT, vec![Param::Text(text.to_owned())]).await.map(drop)?) }
    };
    load::measure(vec![client; options.require("clients")], options.require("seconds")).await;
    std::future::pending().await
}
