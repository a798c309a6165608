//! A shop on replicated SQLite. It takes the flags of `autopilot agent`; see `docs/guides/sqlite.md`.

use autopilot_node::Error;
use autopilot_node::axum::extract::{Json, Path, State};
use autopilot_node::axum::routing::{Router, get, post};
use autopilot_sqlite::{Command, Context, Node, Result, read, rusqlite::Connection};

#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) enum Shop {
    AddCustomer { email: String },
    AddProduct { name: String, stock: u32 },
    Order { customer: i64, product: i64, count: u32 },
    Ship { order: i64 },
}

impl Command for Shop {
    /// The id of the row.
    type Response = i64;

    const MIGRATIONS: &[&str] = &[
        "CREATE TABLE customers (id INTEGER PRIMARY KEY, email TEXT UNIQUE);
         CREATE TABLE products (id INTEGER PRIMARY KEY, name TEXT, stock INTEGER CHECK (stock >= 0));
         CREATE TABLE orders (id INTEGER PRIMARY KEY, customer INTEGER REFERENCES customers,
                              product INTEGER REFERENCES products, count INTEGER)",
        "ALTER TABLE orders ADD COLUMN shipped TEXT",
    ];

    fn apply(self, db: &Connection, _: &Context) -> Result<i64> {
        let sql = |text| db.prepare_cached(text);
        Ok(match self {
            Self::AddCustomer { email } => sql("INSERT INTO customers (email) VALUES (?)")?.insert([email]),
            Self::AddProduct { name, stock } => {
                sql("INSERT INTO products (name, stock) VALUES (?, ?)")?.insert((name, stock))
            }
            Self::Order { customer, product, count } => {
                sql("UPDATE products SET stock = stock - ? WHERE id = ?")?.execute((count, product))?;
                sql("INSERT INTO orders (customer, product, count) VALUES (?, ?, ?)")?
                    .insert((customer, product, count))
            }
            Self::Ship { order } => sql("UPDATE orders SET shipped = datetime() WHERE id = ? RETURNING id")?
                .query_one([order], |row| row.get(0)),
        }?)
    }

    fn required_format(&self) -> u32 {
        if matches!(self, Self::Ship { .. }) { 2 } else { 1 }
    }
}

async fn submit(State(node): State<Node<Shop>>, Json(command): Json<Shop>) -> Result<Json<i64>, Error> {
    Ok(Json(node.propose(&command).await??))
}

async fn stock(State(node): State<Node<Shop>>, Path(id): Path<i64>) -> Result<Json<u32>, Error> {
    let sql = "SELECT stock FROM products WHERE id = ?";
    read(&node, move |db| db.query_one(sql, [id], |row| row.get(0))).await.map(Json)
}

pub(crate) fn routes(node: Node<Shop>) -> Router {
    Router::new().route("/shop", post(submit)).route("/stock/{id}", get(stock)).with_state(node)
}

fn main() -> std::process::ExitCode {
    autopilot_sqlite::builder::<Shop>("shop").routes(routes).main()
}
