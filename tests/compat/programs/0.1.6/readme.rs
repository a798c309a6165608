use autopilot::{ManagedRaft, StablePromoter};
use raft::storage::{DataDirectory, LogOptions};
use raft::transport::{TcpOptions, TcpTransport};

const FOUNDERS: [(&str, &str); 3] =
    [("n1", "127.0.0.1:7001"), ("n2", "127.0.0.1:7002"), ("n3", "127.0.0.1:7003")];

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let [_, id, address] = &Vec::from_iter(std::env::args())[..] else {
        return Err("give an id and an address".into());
    };
    let mut directory = DataDirectory::open(format!("data/{id}"))?;
    let parts = raft::Raft::builder(id.as_str(), Counter(0))
        .log_store(directory.log(LogOptions::default())?)
        .snapshots(directory.snapshots(2)?)
        .transport(TcpTransport::bind(address, TcpOptions::default()).await?);
    let server = ManagedRaft::start(parts, StablePromoter).await?;
    server.form_or_join(FOUNDERS, &[]).await?; // creates the cluster, or joins it
    loop {
        println!("{:?}", server.propose("count").await.map(|applied| applied.response));
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    }
}

struct Counter(u64);

impl raft::StateMachine for Counter {
    fn apply(&mut self, commands: &[raft::core::Entry]) -> Vec<raft::Bytes> {
        commands
            .iter()
            .map(|_| {
                self.0 += 1;
                self.0.to_string().into()
            })
            .collect()
    }
    fn snapshot(&self) -> raft::SnapshotWriter {
        let count = self.0;
        Box::new(move |out| write!(out, "{count}"))
    }
    fn restore(&mut self, state: &mut dyn std::io::Read) -> std::io::Result<()> {
        self.0 = std::io::read_to_string(state)?.parse().map_err(std::io::Error::other)?;
        Ok(())
    }
}
